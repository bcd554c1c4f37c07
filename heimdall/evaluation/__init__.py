"""Evaluate a served model's accuracy by submitting recordings with known transmitter positions."""
