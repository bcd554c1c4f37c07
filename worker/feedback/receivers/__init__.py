"""Follow each receiver's health, and report one that departs from its own past."""
