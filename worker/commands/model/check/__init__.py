"""`heimdall model check`: whether a model can serve, and if not, why."""
