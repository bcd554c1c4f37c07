"""Programs around `heimdall map`: moving transmitters, its pictures and its base data."""
