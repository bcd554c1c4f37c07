"""The `heimdall doctor` checks for a worker's environment. They make the same calls as a real worker."""
