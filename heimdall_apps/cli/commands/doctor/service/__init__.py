"""The checks of a worker's environment. They need the extra `worker`."""
