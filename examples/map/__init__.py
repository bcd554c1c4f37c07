"""Programs that simulate moving transmitters for `heimdall map`, take screenshots of it, and generate its base map."""
