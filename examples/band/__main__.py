"""The old name of `bench.accuracy.band`, kept for compatibility."""

from examples import forward

forward(__name__, "bench.accuracy.band.__main__")
