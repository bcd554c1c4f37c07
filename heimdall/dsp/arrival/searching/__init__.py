"""The estimator that finds the signal itself. It compares every pair of receivers; see `search`."""
