"""Tell a faulty model version from bad jobs, and fall back to one that works."""
