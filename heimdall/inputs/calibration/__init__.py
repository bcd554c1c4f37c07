"""Calibrate the clocks of receivers without GPS, using a reference transmitter at a known position."""
