"""Benchmarks of the CPU time and memory that `heimdall map` uses in a real browser."""
