"""The released name of `bench.accuracy.band.picture`."""

from examples import forward

forward(__name__, "bench.accuracy.band.picture")
