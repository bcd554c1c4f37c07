"""The load generator: a separate process that publishes jobs and receives their answers."""
