"""Processing of jobs in micro-batches, from delivery to acknowledgement."""
