"""Watch task folders: the subfolders of a watched folder, each with the files of one simultaneous recording.

A pipeline may leave thousands of them behind. Once all files of one are complete, it costs only a `stat` of the folder,
which shows whether a file has been added.
"""

import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from heimdall.files.folders import WatchedFolder
from heimdall.files.sources import Source

_TIME_STEP_S: Final = 2.0
"""The coarsest step of a folder's modification time, that of FAT. Until it has passed, a change may not show."""


@dataclass(slots=True)
class _Task:
    """One task's folder.

    Attributes:
        modified_ns, seen_s: the folder's modification time, and when that was first seen.
        is_done: whether the folder need not be read until that time changes.
    """

    folder: WatchedFolder
    modified_ns: int | None = None
    seen_s: float = 0.0
    is_done: bool = False


class TaskFolders:
    """Finds newly completed recordings in a changing set of folders.

    Args:
        watch: starts to watch a folder.
    """

    def __init__(self, watch: Callable[[Path], WatchedFolder]) -> None:
        self._watch = watch
        self._tasks: dict[Path, _Task] = {}

    def __contains__(self, folder: Path) -> bool:
        return folder in self._tasks

    def look(self, folders: Iterable[Path]) -> dict[Path, list[Source]]:
        """Return the files in these folders that became complete since the last call. Forget all other folders."""
        self._tasks = {path: self._tasks.get(path) or _Task(self._watch(path)) for path in folders}
        return {file: sources for path, task in self._tasks.items() for file, sources in _look(path, task).items()}


def _look(path: Path, task: _Task) -> dict[Path, list[Source]]:
    now = time.monotonic()
    try:
        modified_ns = path.stat().st_mtime_ns
    except OSError:  # It has just been removed.
        return {}
    if modified_ns != task.modified_ns:
        task.modified_ns, task.seen_s = modified_ns, now
    elif task.is_done:
        return {}
    complete = task.folder.look()
    task.is_done = not task.folder.is_pending and now - task.seen_s >= _TIME_STEP_S
    return complete
