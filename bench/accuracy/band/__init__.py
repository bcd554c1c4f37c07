"""Benchmark of how well `heimdall.locate_all` finds the transmitters in simulated busy bands."""
