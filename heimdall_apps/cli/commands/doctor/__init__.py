"""`heimdall doctor`: find configuration errors by making the same calls as a real client or worker."""
