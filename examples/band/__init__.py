"""The old name of `bench.accuracy.band`, kept for compatibility."""
