"""Tell a folder of `heimdall up` from one that holds somebody's own files, which `up` would delete or replace."""

from contextlib import suppress
from pathlib import Path
from typing import Final

from heimdall.wire.text import abridged
from heimdall_apps.stack.errors import ForeignFolder
from heimdall_apps.stack.kept.folder import MARKER
from heimdall_apps.stack.up_state import DIRECTORY_VARIABLE, LOCK, STATE

_OF_THE_SYSTEM: Final = frozenset({".DS_Store", "lost+found"})
_OWN: Final = frozenset({LOCK, STATE, "ports.json", "logs", "data", "temporary"})


def refuse_foreign(folder: Path) -> None:
    """Raise ForeignFolder unless a folder is absent, empty, or has been used by `heimdall up`."""
    names = _names(folder)
    if not names or _holds_our_data(folder / "data"):
        return
    # A run with --temporary, or one that was interrupted, leaves only its process id and its logs for certain.
    is_locked_by_us = (folder / LOCK).is_file() and (folder / LOCK).read_bytes().strip().isdigit()
    data = folder / "data", folder / "temporary"
    if not (is_locked_by_us and names <= _OWN and all(_holds_our_data(each) or not _names(each) for each in data)):
        raise ForeignFolder(
            f"{folder} has other content ({abridged(sorted(names))}), so it is left as it is: set {DIRECTORY_VARIABLE} "
            f"to a new or empty folder, such as {folder / 'heimdall-up'}"
        )


def _holds_our_data(data: Path) -> bool:
    with suppress(OSError):
        if (data / MARKER).read_bytes().startswith(b'{"format_version"'):
            return True
    names = _names(data)  # Version 1 has no marker, and a marker can be damaged.
    return "builtin.digest" in names or {"redis", "rabbitmq", "mlflow.db"} <= names


def _names(folder: Path) -> set[str]:
    return {entry.name for entry in folder.iterdir()} - _OF_THE_SYSTEM if folder.is_dir() else set()
