"""Fuzz tests for every parser of external data. Run them with `make fuzz`."""
