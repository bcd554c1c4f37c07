"""The old name of `bench.accuracy.timing.evaluate`, kept for compatibility."""

from examples import forward

forward(__name__, "bench.accuracy.timing.evaluate")
