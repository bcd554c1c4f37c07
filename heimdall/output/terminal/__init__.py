"""Format fixes and tracks for the terminal."""
