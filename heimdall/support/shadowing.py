"""Keep Heimdall's commands from importing a user's own module named `worker`.

The service's package has that common name, so a `worker.py` on `PYTHONPATH` comes before it. The library reaches the
service only through entry points, and checks them here first.
"""

from importlib.metadata import EntryPoint
from importlib.util import find_spec
from pathlib import Path
from typing import Final

_PACKAGE: Final = "worker"


def why_hidden(entry_point: EntryPoint) -> str | None:
    """Say which file of the user's would be imported in place of an entry point's package. Nothing is imported.

    Returns:
        The message, or None if the entry point may be loaded.
    """
    spec = find_spec(_PACKAGE) if entry_point.module.partition(".")[0] == _PACKAGE else None
    ours = Path(__file__).parents[2] / _PACKAGE / "__init__.py"
    if spec is None or spec.origin is None or Path(spec.origin).resolve() == ours.resolve():
        return None
    return f"{spec.origin} hides Heimdall's package `{_PACKAGE}`: rename it, or run this command without PYTHONPATH"
