"""The operator's interface to a worker: control commands, health checks, HTTP endpoints, and several processes."""
