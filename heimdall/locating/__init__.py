"""Turn a job's samples into its result. The worker and `heimdall.locate` share this code."""
