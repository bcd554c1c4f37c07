"""The HTTP gateway: publishes requests as jobs and returns the workers' replies unchanged."""
