"""A file that records confirmed jobs, so that an interrupted publisher can continue.

The first line has the format and identifies the run, which determines the job ids. Every other line is a key and a
number. If a crash loses a line, that window is published again under the same id, and the workers answer it from the
store.

| key | number |
|---|---|
| 16 hexadecimal digits: a recording and how it is cut | a confirmed window; of a growing recording, counted from 1970 |
| `renumbered-…`: such a key | 0, once its windows that were counted from the first sample have been read |
| `file-…`: a watched file | its scene |
| `located-…`: a scene | 0, once its fix has been written |

Format 1 has the same lines or fewer. Such a file is given the present number when it is opened for writing.
"""

import json
import math
import uuid
from collections import deque
from contextlib import suppress
from pathlib import Path
from threading import Lock
from types import TracebackType
from typing import IO, Final, Self

from heimdall.errors import CaptureError, HeimdallError
from heimdall.files.sidecars import is_file
from heimdall.whole_files import write_whole

_NAME: Final = "heimdall publish journal"
_FORMATS: Final = (f"{_NAME} 1", f"{_NAME} 2")


class Journal:
    """Records confirmed windows, in memory only if there is no path.

    Args:
        path: of the file, which is created if necessary.
        remembered: of the keys that this run adds, only the latest so many stay in memory; default: all.

    Raises:
        CaptureError: the file cannot be read, or is not a journal.
    """

    def __init__(self, path: Path | None, *, remembered: float = math.inf) -> None:
        self.run = uuid.uuid4().hex
        """Id shared by all runs with the same file."""
        self.written_ns = 0
        """Unix time at which an earlier run last wrote to it."""
        self._path = path
        self._done: dict[str, set[int]] = {}
        self._added: deque[str] = deque()
        self._remembered = remembered
        self._file: IO[str] | None = None
        self._writing = Lock()  # Folders are watched in another thread.
        if path is not None and is_file(path) and path.stat().st_size:
            self._read(path)

    def __enter__(self) -> Self:
        """Open the file for writing.

        Raises:
            CaptureError: the file cannot be written.
        """
        if self._path is None:
            return self
        try:
            fresh = not self._path.exists() or not self._path.stat().st_size
            if not fresh:
                self._bring_up_to_date(self._path)
            self._file = self._path.open("a", encoding="utf-8")
        except OSError as error:
            raise CaptureError(f"--journal {self._path}: {error.strerror}") from None
        if fresh:
            self._begin()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._close()

    def holds(self, key: str, index: int) -> bool:
        """Whether a window was confirmed, in this run or an earlier one."""
        return index in self._done.get(key, ())

    def number_of(self, key: str) -> int | None:
        """The number that was recorded with a key that has only one; None if there is none."""
        return min(self._done.get(key, ()), default=None)

    def add(self, key: str, index: int) -> None:
        """Record a confirmed window.

        Args:
            key: identifies the recording and how it is cut; without spaces.

        Raises:
            HeimdallError: the file cannot be written.
        """
        if key not in self._done:
            self._added.append(key)
        self._done.setdefault(key, set()).add(index)
        if len(self._added) > self._remembered:
            del self._done[self._added.popleft()]
        self._write(f"{key} {index}")

    @property
    def _head(self) -> str:
        return json.dumps({"format": _FORMATS[-1], "run": self.run})

    def _bring_up_to_date(self, path: Path) -> None:
        """Also remove a truncated last line, which could be mistaken for another window."""
        text = path.read_bytes()
        lines = text[text.find(b"\n") + 1 : text.rfind(b"\n") + 1]
        if (whole := f"{self._head}\n".encode() + lines) != text:
            write_whole(path, whole)

    def _begin(self) -> None:
        try:
            self._write(self._head)
        except HeimdallError:  # `__exit__` is not called if `__enter__` fails.
            self._close()
            raise

    def _close(self) -> None:
        if self._file is not None:
            with suppress(OSError):  # Errors were already reported by the write.
                self._file.close()

    def _write(self, line: str) -> None:
        if self._file is None:
            return
        try:
            with self._writing:
                self._file.write(line + "\n")
                self._file.flush()
        except OSError as error:  # It affects all recordings, so the run ends.
            raise HeimdallError(f"--journal {self._path}: {error.strerror}") from None

    def _read(self, path: Path) -> None:
        try:
            head, *lines = path.read_text(encoding="utf-8").splitlines(keepends=True)
            self.run, self.written_ns = _run_of(json.loads(head)), path.stat().st_mtime_ns
        except OSError as error:
            raise CaptureError(f"--journal {path}: {error.strerror}") from None
        except CaptureError as error:
            raise CaptureError(f"--journal {path}: {error}") from None
        except (ValueError, KeyError, TypeError):
            raise CaptureError(f"--journal {path}: not a journal: name a file that does not exist yet") from None
        for line in lines:
            key, _, index = line.rstrip("\n").partition(" ")
            if line.endswith("\n") and index.isdecimal():  # Ignore a line truncated by a crash.
                self._done.setdefault(key, set()).add(int(index))


def _run_of(head: dict[str, str]) -> str:
    if head["format"] not in _FORMATS:
        if str(head["format"]).startswith(_NAME):
            raise CaptureError("a later release wrote it, in a format that this one cannot read: update this one")
        raise ValueError(head)
    return head["run"]
