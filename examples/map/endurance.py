"""The released name of `bench.map.endurance`."""

from examples import forward

forward(__name__, "bench.map.endurance")
