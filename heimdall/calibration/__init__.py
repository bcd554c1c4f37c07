"""Clocks from a reference transmitter at a known place, for receivers without GPS."""
