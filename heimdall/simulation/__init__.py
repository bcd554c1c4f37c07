"""Simulated networks of receivers, and what they record."""
