"""The old name of `bench.accuracy.tracks`, kept for compatibility."""

from examples import forward

forward(__name__, "bench.accuracy.tracks")
