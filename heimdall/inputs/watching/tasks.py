"""Watch task folders: the subfolders of a watched folder, each with the files of one simultaneous recording.

A pipeline may leave thousands of them behind. Once all files of one are complete, it costs only a `stat` of each, which
shows whether the folder is being used again.
"""

import os
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path

from heimdall.inputs.files.folders import WatchedFolder
from heimdall.inputs.files.formats import Source

_State = frozenset[tuple[str, int, int]]
"""The name, size and modification time of each file in a folder."""


@dataclass(slots=True)
class _Task:
    """One task's folder.

    Attributes:
        done: its state when nothing in it was pending. It need not be read until that changes.
    """

    folder: WatchedFolder
    done: _State | None = None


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
    state = _state(path)
    if state is not None and state == task.done:
        return {}
    complete = task.folder.look()
    task.done = None if task.folder.is_pending else state
    return complete


def _state(folder: Path) -> _State | None:
    try:
        with os.scandir(folder) as entries:
            return frozenset((entry.name, entry.stat().st_size, entry.stat().st_mtime_ns) for entry in entries)
    except OSError:  # Something has just been removed.
        return None
