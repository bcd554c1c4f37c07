"""Decide which waiting jobs form a micro-batch, and when it starts."""
