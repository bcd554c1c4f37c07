"""Simulated busy bands, and how well `heimdall.locate_all` finds their transmitters."""
