"""Benchmarks of `heimdall locate --local` against simple scripts that a user might write instead."""
