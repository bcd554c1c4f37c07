"""`heimdall model`: draft a contract, check a model, register it."""
