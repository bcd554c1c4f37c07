"""Helpers that run `heimdall up` in a subprocess and let other commands find it."""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from heimdall_apps.stack.process import OwnedProcess
from tests.support.clean_logs import watch
from tests.support.station import without_pandas

_PATIENCE_S = 600.0


def terminal(folder: Path) -> dict[str, str]:
    """Return environment variables that connect commands to a local deployment started by `heimdall up`.

    `folder` is the directory that contains the deployment's data.
    """
    return {
        **os.environ,
        "HEIMDALL_UP_DIR": str(folder / "up"),
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
    }


@contextmanager
def heimdall_up(folder: Path, *options: str) -> Iterator[OwnedProcess]:
    """Start `heimdall up`, yield its process once it is ready, and stop it on exit."""
    log = folder / "up.log"
    log.unlink(missing_ok=True)
    process = OwnedProcess("heimdall up", ["heimdall", "up", *options], terminal(folder) | without_pandas(), log)
    with process.serving(lambda: "In another terminal" in log.read_text(), _PATIENCE_S, "its guide", stop_s=120):
        for watched in (folder / "up/logs").glob("*.log"):
            watch(watched, lambda: process.running)
        yield process
