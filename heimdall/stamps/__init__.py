"""Read tables and streams of arrival timestamps ("stamps"), and turn them into jobs."""
