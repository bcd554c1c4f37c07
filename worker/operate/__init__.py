"""The operator's interface to a worker: control commands, health checks and HTTP endpoints."""
