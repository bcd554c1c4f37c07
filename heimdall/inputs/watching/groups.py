"""Decide which files were recorded together, and when to stop waiting for more."""

from collections.abc import Collection, Hashable, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from heimdall.numerics.geo.sites import FEWEST_RECEIVERS

_SHARED: Final = 0.25
"""Minimum overlap in time for two files to be located together, as a fraction of the shorter file.

Even synchronised recorders start their files tenths of a second apart, so a file slightly overlaps another receiver's
next file. The threshold is high enough to ignore that overlap. It must also stay below one third: if three
unsynchronised recorders are evenly staggered, their files have only a third of their length in common.
"""
_MINUTE_NS: Final = 60 * 10**9
_REMEMBERED: Final = 1000
"""Number of past file groups remembered for matching files that arrive late. With 30 s files, this covers hours."""

Minute = tuple[Path | None, int]
"""A minute since the Unix epoch, within a task folder or outside of all."""


@dataclass(frozen=True, slots=True)
class Delivery:
    """A completely written file from one receiver.

    Attributes:
        receiver: a key that identifies the receiver.
        start_ns: the Unix time of the first sample, according to the file. In a task folder, it is 0 if unknown.
        frequency_hz: the centre frequency, or None if the file does not give it.
        width_hz: the sample rate.
        task: the task folder that holds the file, if any. Its files are grouped only with each other.
        written_ns: when the file was last written, if it has no start time. This tells a reused name from the old file.
    """

    path: Path
    receiver: Hashable
    start_ns: int
    end_ns: int
    frequency_hz: float | None
    width_hz: float
    task: Path | None = None
    written_ns: int | None = None

    @property
    def duration_ns(self) -> int:
        """The duration of the recording, in nanoseconds."""
        return self.end_ns - self.start_ns

    @property
    def minutes(self) -> list[Minute]:
        """The minutes that the recording overlaps."""
        return [(self.task, minute) for minute in range(self.start_ns // _MINUTE_NS, self.end_ns // _MINUTE_NS + 1)]

    def share_with(self, other: Delivery) -> float:
        """Return the overlap in time as a fraction of the shorter file, or 0 if the frequencies differ too much."""
        if self.frequency_hz is not None and other.frequency_hz is not None:
            narrower_hz = min(self.width_hz, other.width_hz)
            if abs(self.frequency_hz - other.frequency_hz) > _SHARED * narrower_hz:
                return 0.0
        overlap_ns = min(self.end_ns, other.end_ns) - max(self.start_ns, other.start_ns)
        return overlap_ns / max(1, min(self.duration_ns, other.duration_ns))


@dataclass(eq=False, slots=True)
class Group:
    """Files that were recorded at the same time and frequency.

    Attributes:
        changed_s: the time at which a file was last added, or None once the group has been released.
    """

    files: dict[Path, Delivery] = field(default_factory=dict)
    changed_s: float | None = None
    minutes: set[Minute] = field(default_factory=set)

    @property
    def receivers(self) -> set[Hashable]:
        """The receivers that have a file in this group."""
        return {file.receiver for file in self.files.values()}

    @property
    def is_enough(self) -> bool:
        """Whether the group has enough receivers for a fix."""
        return len(self.receivers) >= FEWEST_RECEIVERS

    @property
    def is_closed(self) -> bool:
        """Whether this group of files has been handed over for locating and accepts no more files.

        A group with too few receivers stays open, so that late files can still join it.
        """
        return self.changed_s is None and self.is_enough

    @property
    def longest(self) -> Delivery:
        """The group's longest file, which defines its time span."""
        return max(self.files.values(), key=lambda file: file.duration_ns)

    def usable(self) -> list[Delivery]:
        """Return the files sorted by path. Short fragments are omitted if enough receivers remain without them."""
        files = sorted(self.files.values(), key=lambda file: file.path)
        whole = [file for file in files if file.duration_ns >= _SHARED * self.longest.duration_ns]
        return whole if len({file.receiver for file in whole}) >= FEWEST_RECEIVERS else files

    def fit(self, file: Delivery) -> float:
        """Return a file's fractional overlap in time with the group, or 0 if the file does not belong to it."""
        share = file.share_with(self.longest)
        # A receiver's next file may overlap the group too; only the rest of an interrupted one lies within it.
        is_another = any(
            member.receiver == file.receiver and member.path != file.path for member in self.files.values()
        )
        return share if share >= (1 - _SHARED if is_another else _SHARED) else 0.0


class Grouper:
    """Collects files into groups.

    Args:
        wait_s: how long to wait for missing receivers after a group's latest file.
    """

    def __init__(self, wait_s: float) -> None:
        self._wait_s = wait_s
        self._waiting: list[Group] = []
        self._handed_out: dict[Group, None] = {}
        self._by_minute: dict[Minute, dict[Group, None]] = {}
        """An index of the groups by minute, so that a file is only compared with groups near its time."""

    def add(self, file: Delivery, now_s: float) -> bool:
        """Add a file to its group, replacing any earlier version of it. Return False if that group is closed."""
        if file.written_ns is not None:
            self._forget_earlier_use(file)
        fitting = [(fit, group) for group in self._near(file) if (fit := group.fit(file))]
        group = max(fitting, key=lambda found: found[0])[1] if fitting else Group()
        if group.is_closed:
            return False
        self._handed_out.pop(group, None)
        if group.changed_s is None:
            self._waiting.append(group)
        group.files[file.path], group.changed_s = file, now_s
        self._index(group)
        return True

    def close(self, files: Iterable[Delivery]) -> None:
        """Register a group of files that was already processed before the program restarted."""
        group = Group({file.path: file for file in files})
        if not group.is_enough and group.longest.written_ns is not None:
            return  # The rest of a task that has been overwritten. It must not join the new files.
        self._index(group)
        self._remember(group)

    def due(self, expected: Collection[Hashable], now_s: float) -> list[Group]:
        """Release and return, in time order, the groups that are complete or have waited long enough.

        Args:
            expected: the receivers that make a group complete. Empty if they are unknown.
            now_s: the current time, on the same clock as for `add`.
        """
        due = [
            group
            for group in self._waiting
            if (expected and group.is_enough and group.receivers.issuperset(expected))
            or now_s - (group.changed_s or 0.0) >= self._wait_s
        ]
        for group in due:
            group.changed_s = None
            self._remember(group)
        self._waiting = [group for group in self._waiting if group.changed_s is not None]
        return sorted(due, key=lambda group: group.longest.start_ns)

    def _near(self, file: Delivery) -> list[Group]:
        return list(dict.fromkeys(group for minute in file.minutes for group in self._by_minute.get(minute, ())))

    def _forget_earlier_use(self, file: Delivery) -> None:
        """Begin a task anew if one of its used files has been written again. Without times, all would fit together."""
        used = [group for group in self._near(file) if group in self._handed_out]
        if any(file.path in group.files and group.is_closed for group in used):
            for group in used:
                self._forget(group)

    def _index(self, group: Group) -> None:
        group.minutes.update(group.longest.minutes)
        for minute in group.minutes:
            self._by_minute.setdefault(minute, {})[group] = None

    def _remember(self, group: Group) -> None:
        self._handed_out[group] = None
        if len(self._handed_out) > _REMEMBERED:
            self._forget(next(iter(self._handed_out)))

    def _forget(self, group: Group) -> None:
        del self._handed_out[group]
        for minute in group.minutes:
            del self._by_minute[minute][group]
            if not self._by_minute[minute]:
                del self._by_minute[minute]
