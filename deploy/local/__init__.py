"""Development tools: audit, image, Prometheus, and tests on other systems. The servers are in `worker.stack`."""

from importlib import import_module
from typing import Any

from heimdall.aliases import alias_modules

alias_modules({"deploy.local.process": "worker.stack.process"})


def __getattr__(name: str) -> Any:
    """The names that the examples of 0.2.0 imported from here."""
    if name not in {"LocalStackError", "ServiceProcess", "Stack"}:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module("worker.stack"), name)
