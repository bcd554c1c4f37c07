"""Compute a model's input tensors from a job, as its contract specifies. `tensors` is the entry point."""
