"""Development tools: audit, image, Prometheus, and tests on other systems. The servers are in `worker.stack`."""
