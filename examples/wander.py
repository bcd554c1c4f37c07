"""The old name of `bench.accuracy.wander`, kept for compatibility."""

from examples import forward

forward(__name__, "bench.accuracy.wander")
