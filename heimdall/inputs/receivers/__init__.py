"""Receiver tables, and the extra data that they can hold: aliases, clock calibration and local coordinates."""
