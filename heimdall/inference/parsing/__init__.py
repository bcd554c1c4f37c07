"""Read a job's metadata and body, whether it came from the queue or from this process."""
