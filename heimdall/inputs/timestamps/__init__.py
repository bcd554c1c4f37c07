"""Read tables and streams of arrival timestamps, and turn them into jobs. `stream` is the entry point."""
