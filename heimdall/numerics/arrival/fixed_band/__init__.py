"""Time-of-arrival estimator for models with fixed frequency bands. See `correlator` for the method."""
