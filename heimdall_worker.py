"""The command `heimdall-worker`: start the service, unless a module of the user's hides its package.

This module lies outside the other packages, so that it is still found if `PYTHONPATH` names an earlier release's.
"""

import sys
from importlib.metadata import EntryPoint
from importlib.util import find_spec
from typing import Final

_SERVICE: Final = EntryPoint("heimdall-worker", "worker.__main__:main", "console_scripts")
_USAGE_EXIT_CODE: Final = 2


def main() -> int:
    """Run the worker, and return its exit code."""
    if find_spec("heimdall.support") is not None:  # Releases up to 0.6.0 lack it.
        from heimdall.support.shadowing import why_hidden  # noqa: PLC0415

        if reason := why_hidden(_SERVICE):
            sys.stderr.write(f"heimdall-worker: {reason}\n")
            return _USAGE_EXIT_CODE
    exit_code: int = _SERVICE.load()()
    return exit_code
