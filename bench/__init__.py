"""Benchmarks on a private local stack: broker, Redis, model registry and workers.

A *subject* is a program under test: Heimdall's worker, a plain script, or a competing framework (a *peer*). A *turn* is
one short trial of a subject.
"""
