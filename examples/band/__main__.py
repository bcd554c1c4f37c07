"""The released name of `bench.accuracy.band`."""

from examples import forward

forward(__name__, "bench.accuracy.band.__main__")
