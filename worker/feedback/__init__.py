"""Feedback from finished jobs: measure model accuracy against ground truth, and save inputs for retraining."""
