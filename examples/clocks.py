"""The released name of `bench.accuracy.clocks`."""

from examples import forward

forward(__name__, "bench.accuracy.clocks")
