"""From a job's samples to its result: the code that the worker and `heimdall.locate` share."""
