"""The released name of `bench.accuracy.band`."""
