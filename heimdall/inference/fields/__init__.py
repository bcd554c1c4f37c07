"""The JSON fields of a result, as plain dicts: ellipses, confidence, receivers and local positions."""
