"""Keep a model from answering once a file that it has mapped into memory is written to.

ONNX Runtime maps files of weights, so such a write changes the running model. Deleting or replacing a file does not.
"""

import os
import weakref
from collections.abc import Iterable
from pathlib import Path

import structlog

log = structlog.get_logger(__name__)


class MappedFiles:
    """Watches files through descriptors of its own. Create it before the files are verified.

    Raises:
        OSError: a file cannot be opened.
    """

    def __init__(self, version: str, files: Iterable[Path]) -> None:
        self._version = version
        self._watched: dict[int, tuple[Path, tuple[int, int]]] = {}
        weakref.finalize(self, _close, self._watched)
        for file in files:
            descriptor = os.open(file, os.O_RDONLY)
            self._watched[descriptor] = file, _state(descriptor)

    def changed(self) -> Path | None:
        """Return a file that has been written to, or None."""
        return next((file for descriptor, (file, state) in self._watched.items() if _state(descriptor) != state), None)

    def exit_if_changed(self) -> None:
        """End the process if a file has been written to. Call it after each run, before the outputs are used.

        The weights in memory are then lost, and any error that was raised instead would be blamed on the jobs or on the
        version. The broker delivers the unanswered jobs again, and the next start replaces the file.
        """
        if (file := self.changed()) is not None:
            log.critical("model.files_changed", version=self._version, file=file.name)
            os._exit(1)


def _state(descriptor: int) -> tuple[int, int]:
    status = os.fstat(descriptor)
    return status.st_size, status.st_mtime_ns


def _close(descriptors: Iterable[int]) -> None:
    for descriptor in descriptors:
        os.close(descriptor)
