"""The released name of `bench.accuracy.timing.evaluate`."""

from examples import forward

forward(__name__, "bench.accuracy.timing.evaluate")
