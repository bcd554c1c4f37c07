"""`heimdall up` as a child process, and the environment of its user's second terminal."""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from worker.stack.process import OwnedProcess

_PATIENCE_S = 600.0


def terminal(folder: Path) -> dict[str, str]:
    """The environment of a user whose `up` keeps its data below `folder`. It names no URL."""
    return {
        **os.environ,
        "HEIMDALL_UP_DIR": str(folder / "up"),
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
    }


@contextmanager
def heimdall_up(folder: Path, *options: str) -> Iterator[OwnedProcess]:
    """Run `heimdall up` during the block, which begins when commands in `terminal(folder)` find it."""
    log = folder / "up.log"
    log.unlink(missing_ok=True)
    process = OwnedProcess("heimdall up", ["heimdall", "up", *options], terminal(folder), log)
    with process.serving(lambda: "In another terminal" in log.read_text(), _PATIENCE_S, "its guide", stop_s=120):
        yield process
