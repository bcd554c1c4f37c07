"""Watch folders and yield each recording once, when it is complete.

A recording is complete when none of its files has changed for a while. A recorder may therefore write slowly, and a
collection may appear before its streams.
"""

import asyncio
import logging
import time
from collections.abc import AsyncIterator, Collection, Iterable
from pathlib import Path
from typing import Final

from heimdall.errors import CaptureError
from heimdall.files.folders import FolderListing, files_in, identity
from heimdall.files.reading import ReadOptions
from heimdall.files.sigmf.metadata import COLLECTION_SUFFIX
from heimdall.files.sources import Source, check, open_sources

logger = logging.getLogger(__name__)

POLL_S: Final = 0.5
SETTLED_S: Final = 2.0
_UNREADABLE: Final = "unreadable"
_PATIENCE_S: Final = 30.0
"""How long an invalid file may stay invalid before it is reported; its other half may still be written."""


async def watch(
    folders: Iterable[Path], options: ReadOptions, *, settled_s: float = SETTLED_S, poll_s: float = POLL_S
) -> AsyncIterator[Source]:
    """Yield recordings as they become complete, forever. Files that stay unreadable are logged and skipped.

    Args:
        folders: existing folders.
        options: how to read the files.
        settled_s: seconds without a change until a file counts as complete.
        poll_s: seconds between two checks.
    """
    watched = [_Folder(folder, options, settled_s) for folder in folders]
    while True:
        for folder in watched:
            for source in await asyncio.to_thread(folder.look):
                yield source
        await asyncio.sleep(poll_s)


class _Folder:
    """The state of one watched folder.

    Args:
        folder: the folder.
        options: how to read its files.
        settled_s: seconds without a change until a file counts as complete.
    """

    def __init__(self, folder: Path, options: ReadOptions, settled_s: float) -> None:
        self._folder = folder
        self._options = options
        self._settled_s = settled_s
        self._changed: dict[Path, tuple[str, float]] = {}
        self._finished: dict[Path, str] = {}
        self._others: set[Path] = set()

    def look(self) -> list[Source]:
        """Return the recordings that became complete since the last call."""
        given_up = {file for file, state in self._finished.items() if state.startswith(_UNREADABLE)}
        try:
            files = self._recordings(given_up)
        except CaptureError as error:  # The collection is still being written; its streams must not be sent without it.
            logger.debug("%s", error)
            files = sorted(self._folder.glob(f"*{COLLECTION_SUFFIX}"))
        return [source for file in files for source in self._look_at(file)]

    def _recordings(self, given_up: Collection[Path]) -> list[Path]:
        """List the recordings; log each other file once."""
        found = files_in(self._folder, unreadable=given_up)
        new = [file for file in found.others if file not in self._others]
        self._others.update(new)
        if note := FolderListing([], new).note(self._folder):
            logger.info("%s", note)
        return found.recordings

    def _look_at(self, file: Path) -> list[Source]:
        now = time.monotonic()
        try:
            sources = open_sources(file, self._options)
            for source in sources:
                check(source)
            state = identity([path for source in sources for path in source.files])
        except (CaptureError, OSError) as error:
            self._unreadable(file, error, now)
            return []
        before, since = self._changed.get(file, ("", now))
        if state != before:
            self._changed[file] = (state, now)
            since = now
        if now - since < self._settled_s or self._finished.get(file) == state:
            return []
        self._finished[file] = state
        return sources

    def _unreadable(self, file: Path, error: Exception, now: float) -> None:
        try:
            state = f"{_UNREADABLE} {identity([file])}"
        except CaptureError:
            state = "gone"
        before, since = self._changed.get(file, ("", now))
        if state != before:
            self._changed[file] = (state, now)
        elif now - since >= _PATIENCE_S and self._finished.get(file) != state:
            self._finished[file] = state
            logger.warning("skipped: %s", error)
