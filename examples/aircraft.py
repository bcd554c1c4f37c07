"""The released name of `bench.accuracy.aircraft`."""

from examples import forward

forward(__name__, "bench.accuracy.aircraft")
