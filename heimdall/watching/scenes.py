"""Watch folders, and combine the files that several receivers recorded at the same time.

A journal notes which files were used together. After a restart they form the same scene again, whatever has arrived
since, so that the journal's entries for that scene still apply.
"""

import hashlib
import logging
import time
from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Final

from heimdall.errors import CaptureError
from heimdall.files.combine import as_one_channel, combined
from heimdall.files.folders import SETTLED_S, WatchedFolder, identity
from heimdall.files.reading import ReadOptions
from heimdall.files.recording import StoredCapture
from heimdall.files.sources import Source, open_sources
from heimdall.files.spans import ENOUGH_RECEIVERS
from heimdall.journal import Journal
from heimdall.omissions import Omission, count_omission, log_omissions, log_skipped
from heimdall.receivers.names import named_in
from heimdall.watching.groups import Delivery, Group, Grouper
from heimdall.watching.positions import TABLE, Positions, may_hold_positions
from heimdall.wire.geo import Receiver
from heimdall.wire.text import printable
from heimdall.wire.time import NANOSECONDS

logger = logging.getLogger(__name__)

WAIT_S: Final = 10.0
"""Default wait for missing receivers. Chosen to outlast a stalled connection, and to be short beside a file of 30 s."""
_DIGITS: Final = 16
"""Of a hash in the journal: 64 bits."""
_UNNAMED: Final = "files of unknown receivers"

Scene = Sequence[Source]
"""The spans that the files of a group share; or the captures of a file that holds all receivers."""


class SceneWatcher:
    """Finds the scenes in folders as their files become complete. What cannot be used is logged and skipped.

    Args:
        folders: existing folders.
        options: how to read the files. Receivers are also taken from the folders: see `Positions`.
        journal: open.
        wait_s: how long after a group's last file the missing receivers are waited for.
        settled_s: seconds without a change until a file counts as complete.
    """

    def __init__(
        self,
        folders: Sequence[Path],
        options: ReadOptions,
        journal: Journal,
        *,
        wait_s: float = WAIT_S,
        settled_s: float = SETTLED_S,
    ) -> None:
        self._options, self._alone, self._journal = options, as_one_channel(options), journal
        self._folders = [
            WatchedFolder(one, self._alone, settled_s, may_hold_positions, by_file=True) for one in folders
        ]
        self._paths = folders
        self._positions = Positions(folders, options.receivers)
        self._grouper = Grouper(wait_s)
        self._receivers: tuple[Receiver, ...] = ()
        self._seen: set[Hashable] = set()
        """Receivers that have been in a group. They are the expected ones, if the files state their own positions."""
        self._unnamed: set[Path] = set()
        """Files that wait for their receiver to become known."""
        self._partial: dict[int | None, tuple[float, list[Delivery]]] = {}
        """Scenes of the journal that still lack files, and since when. Files settle one by one, also after a start."""
        self._patience_s = max(wait_s, settled_s)

    def look(self) -> Iterator[Scene]:
        """The scenes that have become ready since the last call; each is opened when it is asked for."""
        complete = {path: sources for folder in self._folders for path, sources in folder.look().items()}
        before, self._receivers = self._receivers, self._positions.receivers()
        files = []
        for path in sorted({*complete, *(self._unnamed if before != self._receivers else ())}):
            with _skipping():
                sources = complete.pop(path, None) or open_sources(path, self._alone)
                if not (captures := _of_one_receiver(sources)):
                    yield open_sources(path, self._options)
                elif file := self._delivery(path, captures):
                    files.append(file)
        yield from self._resumed(sorted(files, key=lambda one: one.start_ns))
        for group in self._grouper.due({one.id for one in self._receivers} or set(self._seen), time.monotonic()):
            self._seen |= group.receivers
            with _skipping(len(group.files)):
                yield self._of_group(group)

    def _delivery(self, path: Path, captures: Sequence[StoredCapture]) -> Delivery | None:
        """Who recorded a file, when and at which frequency; None while its receiver is unknown."""
        first = captures[0]
        times = [(one.start_ns, one.duration_s) for one in captures if one.start_ns is not None]
        if not times:
            raise CaptureError(f"{first.title}: it states no time, so no other file can be matched with it")
        named = self._named(path)
        if named is None and not first.receivers:
            if path not in self._unnamed:
                _warn(
                    f"{first.title}: not used until its receiver is known: its name must contain that of a receiver "
                    f"in --receivers, or in the folder's {TABLE}"
                )
                count_omission(logger, Omission(_UNNAMED, first.title))
            self._unnamed.add(path)
            return None
        if path in self._unnamed:
            self._unnamed.remove(path)
            count_omission(logger, Omission(_UNNAMED, first.title, -1))
        return Delivery(
            path=path,
            receiver=first.receivers[0].geolocation if named is None else named.id,
            start_ns=min(start_ns for start_ns, _ in times),
            end_ns=max(start_ns + round(duration_s * NANOSECONDS) for start_ns, duration_s in times),
            frequency_hz=first.center_frequency,
            width_hz=first.sample_rate,
        )

    def _named(self, path: Path) -> Receiver | None:
        """The receiver that a file is named after; or its folder, if there are several."""
        folders = [one.absolute().name for one in self._paths if self._paths[1:] and one in path.parents]
        # The name of a file of Digital RF is only its time.
        names = folders if path.name.startswith("rf@") else [path.stem, *folders]
        return next((found for name in names if (found := named_in([name], self._receivers)[0])), None)

    def _resumed(self, files: Sequence[Delivery]) -> Iterator[Scene]:
        """The scenes that the journal knows. The other files go to their groups."""
        earlier: dict[int | None, list[Delivery]] = defaultdict(list)
        for file in files:
            earlier[self._journal.number_of(_key(file))].append(file)
        unknown, now = earlier.pop(None, []), time.monotonic()
        for number, members in earlier.items():
            self._grouper.close(members)
            since, held = self._partial.pop(number, (now, []))
            held = list({one.path: one for one in (*held, *members)}.values())
            with _skipping(len(held)):
                if scene := self._combined(held, number):
                    yield scene
                else:
                    self._partial[number] = since, held
        for number, (since, held) in list(self._partial.items()):
            if now - since >= self._patience_s:
                del self._partial[number]
                why = "used before; since then, files of that time have changed or gone"
                log_skipped(logger, "files", f"{_names(held)}: {why}", len(held))
        for file in unknown:
            if not self._grouper.add(file, time.monotonic()):
                why = "the other files of its time were used without it; see --wait"
                log_skipped(logger, "files", f"{file.path.name}: {why}")

    def _of_group(self, group: Group) -> Scene:
        files = group.usable()
        if not group.is_enough:
            raise CaptureError(
                f"{_names(files)}: only {len(group.receivers)} receiver(s) have delivered a file of this time and "
                f"frequency, and a fix needs {ENOUGH_RECEIVERS}"
            )
        if stubs := [one for one in group.files.values() if one not in files]:
            text = f"{_names(stubs)}: left out, being much shorter than the other files of that time"
            log_omissions(logger, text, [Omission("files", text, len(stubs))])
        if missing := [one.id for one in self._receivers if one.id in self._seen - group.receivers]:
            _warn(f"{files[0].path.name} and {len(files) - 1} more: going on without {', '.join(missing)}")
        return self._combined(files, None)

    def _combined(self, files: Sequence[Delivery], journal_number: int | None) -> Scene:
        """The scene of some files, which the journal knows from then on; empty if it has another number there."""
        by_id: dict[Hashable, tuple[Receiver, ...]] = {one.id: (one,) for one in self._receivers}
        opened = [
            [
                replace(capture, receivers=by_id.get(file.receiver, capture.receivers))
                for capture in _of_one_receiver(open_sources(file.path, self._alone))
            ]
            for file in sorted(files, key=lambda one: one.path)
        ]
        if not all(captures and captures[0].receivers for captures in opened):
            raise CaptureError(f"{_names(files)}: a file or its receiver was replaced meanwhile")
        number = int(identity(path for captures in opened for path in captures[0].files)[:_DIGITS], 16)
        if journal_number not in {None, number}:
            return ()
        scene = combined(opened, self._options, named=all(one.receiver in by_id for one in files))
        if journal_number is None:
            for file in files:
                self._journal.add(_key(file), number)
        return scene


def _of_one_receiver(sources: Sequence[Source]) -> list[StoredCapture]:
    """A file's captures; none if it holds several receivers."""
    return [one for one in sources if isinstance(one, StoredCapture) and one.channels == 1]


def _key(file: Delivery) -> str:
    """Identify a file in the journal, also after it has grown."""
    text = f"{file.path.resolve()} {file.frequency_hz} {round(file.start_ns / NANOSECONDS, 1)}"
    return f"file-{hashlib.sha256(text.encode(errors='surrogateescape')).hexdigest()[:_DIGITS]}"


def _names(files: Iterable[Delivery]) -> str:
    return ", ".join(one.path.name for one in files)


@contextmanager
def _skipping(files: int = 1) -> Iterator[None]:
    """Report an error that concerns only one file or group, and go on."""
    try:
        yield
    except CaptureError as error:
        log_skipped(logger, "files", error, files)


def _warn(text: str) -> None:
    logger.warning("%s", printable(text))


def check_folders(paths: Iterable[Path]) -> None:
    """Raise CaptureError unless all paths are folders."""
    if others := [str(path) for path in paths if not path.is_dir()]:
        raise CaptureError(f"--watch accepts folders only, and only existing ones: {', '.join(others)}")
