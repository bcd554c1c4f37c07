"""Time each feature at a usual size and at ten times that, to find work that grows faster than its input."""
