"""Time-of-arrival estimator that finds the signal's band and time span itself. See `search` for an outline."""
