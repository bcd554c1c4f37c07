"""A journal file of confirmed jobs, which lets an interrupted publisher resume.

The first line holds the format version and the run id, from which job ids are derived. Each further line holds a key
and a number. If a crash loses a line, that window of the recording is published again under the same job id, and the
workers answer it from the store.

Keys and their numbers:

- 16 hexadecimal digits identify a recording and its windowing. The number is the index of a confirmed window. For a
  growing recording, windows are counted from 1970.
- `renumbered-…` marks a recording whose older entries, counted from its first sample, have been read. The number is 0.
- `file-…` identifies a file in a watched folder. The number identifies the group of files (scene) that it belongs to.
- `located-…` marks a scene whose fix has been written. The number is 0.

Format 1 uses a subset of these keys. Such a file is upgraded when it is opened for writing.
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
from heimdall.infra.whole_files import write_whole

_NAME: Final = "heimdall publish journal"
_FORMATS: Final = (f"{_NAME} 1", f"{_NAME} 2")


class Journal:
    """Records which windows of a recording the broker has confirmed.

    Args:
        path: the journal file, which is created if necessary. If None, the journal is kept only in memory.
        remembered: maximum number of keys added by this run to keep in memory. The oldest are forgotten first.

    Raises:
        CaptureError: the file cannot be read, or is not a journal.
    """

    def __init__(self, path: Path | None, *, remembered: float = math.inf) -> None:
        self.run = uuid.uuid4().hex
        """The id of the publishing run, from which job ids are derived. An interrupted run keeps it when resumed."""
        self.written_ns = 0
        """Unix time, in nanoseconds, at which an earlier publishing process last wrote to the journal."""
        self._path = path
        self._done: dict[str, set[int]] = {}
        self._added: deque[str] = deque()
        self._remembered = remembered
        self._file: IO[str] | None = None
        self._writing = Lock()  # Folders are watched in another thread.
        if path is not None and path.is_file() and path.stat().st_size:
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
        """Return whether the journal records that the broker has confirmed this window of a recording."""
        return index in self._done.get(key, ())

    def number_of(self, key: str) -> int | None:
        """Return the number that the journal stores under a key, or None if the key is unknown.

        Use this only for keys that have a single journal entry.
        """
        return min(self._done.get(key, ()), default=None)

    def add(self, key: str, index: int) -> None:
        """Record that the broker has confirmed the job for one window of a recording.

        Args:
            key: identifies the recording and its windowing. It must not contain spaces.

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
        """Upgrade the journal's header to the current format, and remove the last line if it is truncated.

        A truncated window index could be misread as the index of a different window.
        """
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
        except ValueError, KeyError, TypeError:
            raise CaptureError(f"--journal {path}: this file is not a journal: give the name of a new file") from None
        for line in lines:
            key, _, index = line.rstrip("\n").partition(" ")
            if line.endswith("\n") and index.isdecimal():  # Ignore a line truncated by a crash.
                self._done.setdefault(key, set()).add(int(index))


def _run_of(head: dict[str, str]) -> str:
    if head["format"] not in _FORMATS:
        if str(head["format"]).startswith(_NAME):
            raise CaptureError(
                "the journal was written by a later release, in a format that this one cannot read: upgrade Heimdall"
            )
        raise ValueError(head)
    return head["run"]
