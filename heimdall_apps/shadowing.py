"""Keep Heimdall's commands from importing a user's own module named `worker`.

The service's package has that common name, so a `worker.py` on `PYTHONPATH` comes before it. The programs import the
service only when they need it, and ask here first.
"""

from importlib.util import find_spec
from pathlib import Path
from typing import Final

_PACKAGE: Final = "worker"


def why_worker_is_hidden() -> str | None:
    """Say which file of the user's would be imported in place of the service. Nothing is imported.

    Returns:
        The message, or None if the service may be imported.
    """
    spec = find_spec(_PACKAGE)
    ours = Path(__file__).parents[1] / _PACKAGE / "__init__.py"
    if spec is None or spec.origin is None or Path(spec.origin).resolve() == ours.resolve():
        return None
    return f"{spec.origin} hides Heimdall's package `{_PACKAGE}`: rename it, or run this command without PYTHONPATH"
