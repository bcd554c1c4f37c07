"""Measure when each receiver hears a transmission."""
