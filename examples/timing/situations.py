"""The old name of `bench.accuracy.timing.situations`, kept for compatibility."""

from examples import forward

forward(__name__, "bench.accuracy.timing.situations")
