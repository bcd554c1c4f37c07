"""Feedback from finished jobs: accuracy on beacons, candidates' trials, receiver health, and inputs for retraining."""
