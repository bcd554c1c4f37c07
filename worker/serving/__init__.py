"""Keeps `worker.serving.registry`, the first name of `worker.rollout.registry`, importable."""

from heimdall.aliases import alias_modules

alias_modules({"worker.serving.registry": "worker.rollout.registry"})
