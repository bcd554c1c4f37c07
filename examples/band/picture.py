"""The old name of `bench.accuracy.band.picture`, kept for compatibility."""

from examples import forward

forward(__name__, "bench.accuracy.band.picture")
