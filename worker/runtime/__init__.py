"""The worker's process: its children, its memory, and the exceptions that stop the service."""
