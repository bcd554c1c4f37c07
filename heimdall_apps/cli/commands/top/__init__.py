"""`heimdall top`: monitor queues and workers."""
