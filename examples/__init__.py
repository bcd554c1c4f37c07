"""Example programs, and the code that trains the example models."""

import runpy
import sys
from importlib import import_module

from heimdall.support.aliases import alias_modules

alias_modules(
    {f"examples.band.{name}": f"bench.accuracy.band.{name}" for name in ("scenes", "scoring", "stations")}
    | {f"examples.timing.{name}": f"bench.accuracy.timing.{name}" for name in ("bound", "card", "faults", "locating")}
)


def forward(name: str, successor: str) -> None:
    """Redirect a moved module's old name to its new name, both for imports and for `python -m`."""
    if name == "__main__":
        runpy.run_module(successor, run_name=name, alter_sys=True)
    else:
        sys.modules[name] = import_module(successor)
