"""From tables and streams of time stamps to jobs."""
