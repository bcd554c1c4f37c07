"""Estimate a signal's time of arrival at each receiver. Two estimators share the result types in `estimates`.

- `searching` finds the signal's band and time span itself. The built-in model uses it.
- `fixed_band` measures the bands that a model's contract names, and many small jobs at once.

The fixed-band estimator is kept because it is cheaper, and because registered models depend on its exact output.
"""
