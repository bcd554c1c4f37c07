"""The wire format as pydantic models: jobs, results, errors, commands and events. Imports nothing heavy."""
