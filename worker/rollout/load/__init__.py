"""Download, validate and load a model version."""
