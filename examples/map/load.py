"""The released name of `bench.map.load`."""

from examples import forward

forward(__name__, "bench.map.load")
