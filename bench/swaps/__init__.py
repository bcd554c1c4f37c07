"""`make swaps`: switch model versions under load, and check that every job is answered correctly."""
