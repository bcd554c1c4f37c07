"""Compatibility alias that keeps `worker.rollout.registry` importable as `worker.serving.registry`."""

from heimdall.support.aliases import alias_modules

alias_modules({"worker.serving.registry": "worker.rollout.registry"})
