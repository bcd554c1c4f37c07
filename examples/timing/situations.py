"""The released name of `bench.accuracy.timing.situations`."""

from examples import forward

forward(__name__, "bench.accuracy.timing.situations")
