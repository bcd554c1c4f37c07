"""The released name of `bench.accuracy.timing.efficiency`."""

from examples import forward

forward(__name__, "bench.accuracy.timing.efficiency")
