"""Keep a model from answering once a file that it has mapped into memory is written to.

ONNX Runtime maps files of weights, so such a write changes the running model. Deleting or replacing a file does not.
"""

import os
import weakref
from collections.abc import Iterable
from contextlib import ExitStack
from io import FileIO
from pathlib import Path
from threading import Lock

import structlog

from worker.rollout.load.packing import quick_digest

log = structlog.get_logger(__name__)


class MappedFiles:
    """Watches files through descriptors of its own. Create it before the files are verified.

    Attributes:
        digests: the `quick_digest` of each file, by its name.

    Raises:
        OSError: a file cannot be read.
    """

    def __init__(self, version: str, files: Iterable[Path]) -> None:
        self._version = version
        opened = ExitStack()
        weakref.finalize(self, opened.close)
        self._watched = {file: _Watched(opened.enter_context(file.open("rb", buffering=0))) for file in files}
        self.digests = {file.name: watched.digest for file, watched in self._watched.items()}

    def changed(self) -> Path | None:
        """Return a file that has been written to, or None."""
        return next((file for file, watched in self._watched.items() if watched.has_changed()), None)

    def exit_if_changed(self) -> None:
        """End the process if a file has been written to. Call it after each run, before the outputs are used.

        The weights in memory are then lost, and any error that was raised instead would be blamed on the jobs or on the
        version. The broker delivers the unanswered jobs again, and the next start replaces the file.
        """
        if (file := self.changed()) is not None:
            log.critical("model.files_changed", version=self._version, file=file.name)
            os._exit(1)


class _Watched:
    """An open file, and what it was like at first."""

    def __init__(self, content: FileIO) -> None:
        self._content, self._reading = content, Lock()
        self._status = os.fstat(content.fileno())
        self.digest = quick_digest(content)

    def has_changed(self) -> bool:
        with self._reading:
            status = os.fstat(self._content.fileno())
            if (status.st_size, status.st_mtime_ns) != (self._status.st_size, self._status.st_mtime_ns):
                return True
            # A writer can set the modification time back, but not this one. It also moves with `chmod` or a new link.
            if status.st_ctime_ns != self._status.st_ctime_ns:
                self._content.seek(0)
                if quick_digest(self._content) != self.digest:
                    return True
                self._status = status
            return False
