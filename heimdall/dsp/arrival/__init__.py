"""Measure when each receiver hears a transmission. There are two estimators, and both give `estimates`.

- `searching` finds the signal's band and time span itself. The built-in model uses it.
- `fixed_band` measures the bands that a model's contract names, and many small jobs at once.
"""
