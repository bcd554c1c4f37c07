"""The released name of `bench.accuracy.tracks`."""

from examples import forward

forward(__name__, "bench.accuracy.tracks")
