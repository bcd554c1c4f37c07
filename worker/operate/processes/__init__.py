"""Several worker processes on one machine, presented as one worker."""
