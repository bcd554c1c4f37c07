"""Folders that several processes share. A process holds a folder while it uses it, and nobody deletes a held one."""

import fcntl
import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

_SHARED_PREFIX: Final = "heimdall-state-"


@contextmanager
def holding(folder: Path, mode: int = fcntl.LOCK_SH) -> Iterator[None]:
    """Hold a folder, also if it is renamed, until the block or the process ends. Raise OSError if that fails."""
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        try:
            fcntl.flock(descriptor, mode)
        except BlockingIOError:
            raise
        except OSError:  # Some network drives cannot lock a folder. Its users then notice a deletion, and try again.
            pass
        yield
    finally:
        os.close(descriptor)


def delete_unless_held(folder: Path) -> None:
    """Delete a folder, unless a process holds it or it is another user's."""
    with suppress(OSError), holding(folder, fcntl.LOCK_EX | fcntl.LOCK_NB):
        shutil.rmtree(folder)


@contextmanager
def held_new_folder(parent: Path | None, prefix: str) -> Iterator[Path]:
    """Make a private folder, by default a temporary one, and delete it afterwards unless it has been renamed.

    Folders with the same prefix that killed processes have left behind are deleted first. A forked process leaves the
    folder to its parent.
    """
    parent, owner = parent or Path(tempfile.gettempdir()), os.getpid()
    for abandoned in parent.glob(f"{prefix}*/"):
        if _has_content(abandoned):  # An empty one may be so new that it is not held yet.
            delete_unless_held(abandoned)
    folder = Path(tempfile.mkdtemp(prefix=prefix, dir=parent))
    with ExitStack() as exits:
        exits.enter_context(holding(folder))
        exits.callback(lambda: os.getpid() == owner and shutil.rmtree(folder, ignore_errors=True))
        yield folder


def shared_state_folder() -> AbstractContextManager[Path]:
    """Return a temporary state folder, in which the processes of one worker share their models."""
    return held_new_folder(None, _SHARED_PREFIX)


def _has_content(folder: Path) -> bool:
    with suppress(OSError):
        return any(folder.iterdir())
    return False
