"""Simulate receiver networks and their recordings."""
