"""Signal processing: pure functions that turn recorded bytes into model features."""
