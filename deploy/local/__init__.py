"""Development tools for security audits, image builds, Prometheus, and testing on other operating systems.

The code that runs local servers is in `worker.stack`.
"""

from importlib import import_module
from typing import Any

from heimdall.support.aliases import alias_modules

alias_modules({"deploy.local.process": "worker.stack.process"})


def __getattr__(name: str) -> Any:
    """Provide the names that the examples of release 0.2.0 imported from this package."""
    if name not in {"LocalStackError", "ServiceProcess", "Stack"}:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module("worker.stack"), name)
