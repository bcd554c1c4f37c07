"""The old name of `bench.map.load`, kept for compatibility."""

from examples import forward

forward(__name__, "bench.map.load")
