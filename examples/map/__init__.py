"""Programs around `heimdall map`: moving transmitters, its pictures, its load and its base data."""
