"""The old name of `bench.map.endurance`, kept for compatibility."""

from examples import forward

forward(__name__, "bench.map.endurance")
