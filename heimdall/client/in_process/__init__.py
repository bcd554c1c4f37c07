"""Run a model in the calling process, with the steps that a worker takes for a job's message."""
