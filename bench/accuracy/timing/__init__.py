"""Measure the accuracy of TDOA models, and how well they detect faults."""
