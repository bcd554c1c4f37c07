"""The released name of `bench.accuracy.wander`."""

from examples import forward

forward(__name__, "bench.accuracy.wander")
