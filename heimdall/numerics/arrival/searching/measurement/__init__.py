"""Measure the delays of a detected signal precisely, with their variances."""
