"""The command `heimdall-worker`: start the service, unless a module of the user's hides its package."""

import sys
from typing import Final

from heimdall_apps.shadowing import why_worker_is_hidden

_USAGE_EXIT_CODE: Final = 2


def main() -> int:
    """Run the worker, and return its exit code."""
    if reason := why_worker_is_hidden():
        sys.stderr.write(f"heimdall-worker: {reason}\n")
        return _USAGE_EXIT_CODE
    from worker.__main__ import main as serve  # noqa: PLC0415 - only now is it known to be ours

    return serve()
