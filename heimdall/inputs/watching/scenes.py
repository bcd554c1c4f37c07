"""Watch folders, and combine the files that several receivers recorded at the same time into a "scene".

A journal records which files were used together. After a restart, they form the same scene again even if more files
have arrived, so that the journal's entries for that scene still apply.
"""

import hashlib
import logging
import time
from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from heimdall.errors import CaptureError
from heimdall.inputs.files.combine import as_one_channel, combined
from heimdall.inputs.files.folders import SETTLED_S, WatchedFolder, identity
from heimdall.inputs.files.formats import Source, open_sources, open_untested
from heimdall.inputs.files.misread import Misread
from heimdall.inputs.files.reading import ReadOptions
from heimdall.inputs.files.recording import StoredCapture
from heimdall.inputs.job.omissions import InputReport
from heimdall.inputs.receivers.names import named_in
from heimdall.inputs.watching.groups import Delivery, Group, Grouper
from heimdall.inputs.watching.journal import Journal
from heimdall.inputs.watching.positions import TABLE, Positions, may_hold_positions
from heimdall.inputs.watching.tasks import TaskFolders
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from heimdall.wire.geo import Receiver
from heimdall.wire.text import printable
from heimdall.wire.time import NANOSECONDS

logger = logging.getLogger(__name__)

WAIT_S: Final = 10.0
"""Default time to wait for the files of missing receivers, in seconds.

The wait is long enough for a stalled connection to recover, but short compared with a 30 s recording.
"""
_DIGITS: Final = 16
"""Number of hexadecimal digits (64 bits) of a hash that are stored in the journal."""
_UNNAMED: Final = "files of unknown receivers"

Scene = Sequence[Source]
"""Recordings that several receivers made simultaneously.

Each element is either a time span that a group of files has in common, or one capture of a multi-receiver file.
"""


class SceneWatcher:
    """Finds sets of simultaneous recordings in folders as their files complete. Unusable files are skipped.

    Args:
        folders: the folders to watch, which must exist. Each of their subfolders holds the files of one task.
        options: how to read the files. Receivers are also discovered in the folders, see `Positions`.
        journal: an open journal.
        wait_s: how long to wait for missing receivers after a group's latest file.
        settled_s: seconds without a change after which a file counts as complete.
        report: counts the files that are skipped.
    """

    def __init__(  # noqa: PLR0913
        self,
        folders: Sequence[Path],
        options: ReadOptions,
        journal: Journal,
        *,
        wait_s: float = WAIT_S,
        settled_s: float = SETTLED_S,
        report: InputReport | None = None,
    ) -> None:
        self._report = report or InputReport()
        self._options, self._alone, self._journal = options, as_one_channel(options), journal
        # A file with a wrong datatype must join its group, so that the whole group is refused: see `Misread`.
        watch = partial(
            WatchedFolder,
            options=self._alone,
            settled_s=settled_s,
            by_file=True,
            open_file=open_untested,
            report=self._report,
        )
        self._paths = folders
        self._folders = [watch(folder, is_expected=self._is_expected) for folder in folders]
        self._tasks = TaskFolders(partial(watch, is_expected=_is_description))
        self._positions = Positions(folders, options.receivers)
        self._grouper = Grouper(wait_s)
        self._receivers: tuple[Receiver, ...] = ()
        self._seen: set[Hashable] = set()
        """All receivers seen so far. If no receiver list is known, a group is complete once it has all of them."""
        self._unnamed: set[Path] = set()
        """Files that are on hold because their receiver is not known yet."""
        self._partial: dict[int | None, tuple[float, list[Delivery]]] = {}
        """File groups from before a restart that still lack some files, each with the time it was first seen."""
        self._patience_s = max(wait_s, settled_s)

    def look(self) -> Iterator[Scene]:
        """Yield the sets of recordings that have become ready since the last call, opening each lazily."""
        complete = {path: sources for folder in self._folders for path, sources in folder.look().items()}
        complete |= self._tasks.look(path for each in self._folders for path in each.subfolders if self._is_task(path))
        before, self._receivers = self._receivers, self._positions.receivers()
        files = []
        for path in sorted({*complete, *(self._unnamed if before != self._receivers else ())}):
            with _skipping(self._report):
                sources = complete.pop(path, None) or open_untested(path, self._alone)
                if not (captures := _of_one_receiver(sources)):
                    yield open_sources(path, self._options)
                elif file := self._delivery(path, captures):
                    files.append(file)
        yield from self._resumed(sorted(files, key=lambda delivery: delivery.start_ns))
        for group in self._grouper.due(
            {receiver.id for receiver in self._receivers} or set(self._seen), time.monotonic()
        ):
            self._seen |= group.receivers
            with _skipping(self._report, len(group.files)):
                yield self._of_group(group)

    def _is_task(self, subfolder: Path) -> bool:
        """Return whether a subfolder is a task's. A hidden one may still be filled, and be renamed when complete."""
        return not subfolder.name.startswith(".") and subfolder not in self._paths

    def _is_expected(self, path: Path) -> bool:
        return (path in self._paths or self._is_task(path)) if path.is_dir() else may_hold_positions(path)

    def _delivery(self, path: Path, captures: Sequence[StoredCapture]) -> Delivery | None:
        """Return a file's receiver, time span and frequency, or None while its receiver is unknown."""
        first = captures[0]
        times = [(capture.start_ns, capture.duration_s) for capture in captures if capture.start_ns is not None]
        task = path.parent if path.parent in self._tasks else None
        written_ns = None
        if task and not times:
            times, written_ns = [(0, first.duration_s)], _written_ns(path)
        if not times:
            raise CaptureError(
                f"{first.title}: the file has no start time, so it cannot be matched with the other receivers' files: "
                "record the time in its metadata or its name, or put the files of each task into a subfolder"
            )
        named = self._named(path)
        if named is None and not first.receivers:
            if path not in self._unnamed:
                title = _within(task, first.title)
                _warn(
                    f"{title}: not used until its receiver is known: the file name must contain the name of a "
                    f"receiver from --receivers, or from the folder's {TABLE}"
                )
                self._report.hold(_UNNAMED, path, title)
            self._unnamed.add(path)
            return None
        if path in self._unnamed:
            self._unnamed.remove(path)
            self._report.release(_UNNAMED, path)
        return Delivery(
            path=path,
            receiver=first.receivers[0].geolocation if named is None else named.id,
            start_ns=min(start_ns for start_ns, _ in times),
            end_ns=max(start_ns + round(duration_s * NANOSECONDS) for start_ns, duration_s in times),
            frequency_hz=first.center_frequency,
            width_hz=first.sample_rate,
            task=task,
            written_ns=written_ns,
        )

    def _named(self, path: Path) -> Receiver | None:
        """Return the receiver named in a file's name or, when several folders are watched, in its folder's name."""
        folders = [folder.absolute().name for folder in self._paths if len(self._paths) > 1 and folder in path.parents]
        # The name of a file of Digital RF is only its time.
        names = folders if path.name.startswith("rf@") else [path.stem, *folders]
        return next((found for name in names if (found := named_in([name], self._receivers)[0])), None)

    def _resumed(self, files: Sequence[Delivery]) -> Iterator[Scene]:
        """Yield the file groups that the journal recorded before a restart. Pass all other files to `Grouper`."""
        earlier: dict[int | None, list[Delivery]] = defaultdict(list)
        for file in files:
            earlier[self._journal.number_of(_key(file))].append(file)
        unknown, now = earlier.pop(None, []), time.monotonic()
        for number, members in earlier.items():
            self._grouper.close(members)
            since, held = self._partial.pop(number, (now, []))
            held = list({member.path: member for member in (*held, *members)}.values())
            with _skipping(self._report, len(held)):
                if scene := self._combined(held, number):
                    yield scene
                else:
                    self._partial[number] = since, held
        for number, (since, held) in list(self._partial.items()):
            if now - since >= self._patience_s:
                del self._partial[number]
                why = "already used in an earlier run; other files of the same time have since changed or been removed"
                self._report.skip("files", f"{_names(held)}: {why}", len(held))
        for file in unknown:
            if not self._grouper.add(file, time.monotonic()):
                why = "it arrived after the other receivers' files had been used; increase --wait"
                self._report.skip("files", f"{_name(file)}: {why}")

    def _of_group(self, group: Group) -> Scene:
        files = group.usable()
        if not group.is_enough:
            raise CaptureError(
                f"{_names(files)}: only {len(group.receivers)} receiver(s) delivered a file for this time and "
                f"frequency, but a fix needs {FEWEST_RECEIVERS} receivers"
            )
        if stubs := [file for file in group.files.values() if file not in files]:
            text = f"{_names(stubs)}: left out for being much shorter than the other files of the same time"
            self._report.add("files", text, len(stubs))
            _warn(text)
        if missing := [receiver.id for receiver in self._receivers if receiver.id in self._seen - group.receivers]:
            _warn(f"{_name(files[0])} and {len(files) - 1} more: continuing without {', '.join(missing)}")
        return self._combined(files, None)

    def _combined(self, files: Sequence[Delivery], journal_number: int | None) -> Scene:
        """Combine files into simultaneous recordings, and record a new group in the journal.

        Pass `journal_number` to rebuild a group of files that was recorded before a restart. The result is empty if the
        files no longer form that group.
        """
        by_id: dict[Hashable, tuple[Receiver, ...]] = {receiver.id: (receiver,) for receiver in self._receivers}
        opened = [
            [replace(capture, receivers=by_id.get(file.receiver, capture.receivers)) for capture in self._open(file)]
            for file in sorted(files, key=lambda delivery: delivery.path)
        ]
        if not all(captures and captures[0].receivers for captures in opened):
            raise CaptureError(
                f"{_names(files)}: one of these files, or its receiver's entry, changed before the files could be "
                "processed"
            )
        number = int(identity(path for captures in opened for path in captures[0].files)[:_DIGITS], 16)
        if journal_number not in {None, number}:
            return ()
        task = files[0].task
        if task and all(capture.start_ns is None for captures in opened for capture in captures):
            opened = _starting_together(opened)
        name = task.name if task else ""  # Every task has the same file names, so only its folder tells it apart.
        scene = combined(opened, self._options, named=all(file.receiver in by_id for file in files), name=name)
        if journal_number is None:
            for file in files:
                self._journal.add(_key(file), number)
        return scene

    def _open(self, file: Delivery) -> list[StoredCapture]:
        try:
            return _of_one_receiver(open_sources(file.path, self._alone))
        except Misread as error:  # It begins with the file's name.
            raise Misread(_within(file.task, str(error))) from None


def _of_one_receiver(sources: Sequence[Source]) -> list[StoredCapture]:
    """Return a file's single-channel captures. The list is empty if the file holds several receivers."""
    return [source for source in sources if isinstance(source, StoredCapture) and source.channels == 1]


def _is_description(path: Path) -> bool:
    """Return whether a file is a recorder's own note on the array beside it. Each task would report these again."""
    return path.suffix == ".json" and path.with_suffix(".npy").exists()


def _starting_together(files: Sequence[Sequence[StoredCapture]]) -> list[list[StoredCapture]]:
    """Give the files of a task one start time: the moment at which the first of them was written."""
    written_ns = min(_written_ns(captures[0].files[0]) for captures in files)
    return [[replace(capture, start_ns=written_ns) for capture in captures] for captures in files]


def _written_ns(file: Path) -> int:
    try:
        return file.stat().st_mtime_ns
    except OSError as error:
        raise CaptureError(f"{file}: {error.strerror}") from None


def _key(file: Delivery) -> str:
    """Return a file's journal key, which stays the same if a file with a start time grows."""
    when = round(file.start_ns / NANOSECONDS, 1) if file.written_ns is None else file.written_ns
    text = f"{file.path.resolve()} {file.frequency_hz} {when}"
    return f"file-{hashlib.sha256(text.encode(errors='surrogateescape')).hexdigest()[:_DIGITS]}"


def _names(files: Iterable[Delivery]) -> str:
    return ", ".join(map(_name, files))


def _name(file: Delivery) -> str:
    return _within(file.task, file.path.name)


def _within(task: Path | None, name: str) -> str:
    return name if task is None else f"{task.name}/{name}"


@contextmanager
def _skipping(report: InputReport, files: int = 1) -> Iterator[None]:
    """Catch a CaptureError in the `with` block, and report the affected files as skipped."""
    try:
        yield
    except CaptureError as error:
        report.skip("files", error, files)


def _warn(text: str) -> None:
    logger.warning("%s", printable(text))


def check_folders(paths: Iterable[Path]) -> None:
    """Raise CaptureError unless all paths are folders."""
    if others := [str(path) for path in paths if not path.is_dir()]:
        raise CaptureError(f"--watch needs existing folders, but these paths are not folders: {', '.join(others)}")
