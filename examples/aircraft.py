"""The old name of `bench.accuracy.aircraft`, kept for compatibility."""

from examples import forward

forward(__name__, "bench.accuracy.aircraft")
