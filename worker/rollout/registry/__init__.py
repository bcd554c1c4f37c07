"""The MLflow registry: its client, the child process that runs it, and the fingerprint that detects changes."""

from worker.rollout.registry.client import Registry

__all__ = ["Registry"]
