"""The old name of `bench.accuracy.clocks`, kept for compatibility."""

from examples import forward

forward(__name__, "bench.accuracy.clocks")
