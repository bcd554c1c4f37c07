"""`make load`: the acceptance test of the promised latency."""
