"""Receivers as their tables list them: with further names, a calibrated clock, and a frame of local metres."""
