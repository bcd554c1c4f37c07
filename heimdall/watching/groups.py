"""Decide which files were recorded together, and when to stop waiting for more. Pure."""

from collections.abc import Collection, Hashable, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from heimdall.files.spans import ENOUGH_RECEIVERS

_SHARED: Final = 0.25
"""Least overlap of two files of a group, as a share of the shorter. Chosen to be above the tenths of a second by which
recorders differ when they begin new files together, and below the third that three out of step still share."""
_MINUTE_NS: Final = 60 * 10**9
_REMEMBERED: Final = 1000
"""Groups that a late file can still be matched with: hours of files of 30 s."""


@dataclass(frozen=True, slots=True)
class Delivery:
    """A complete file of one receiver.

    Attributes:
        receiver: equal for the files of one receiver.
        start_ns: Unix time that the file states for its first sample.
        frequency_hz: its centre; None if it states none.
        width_hz: its sample rate.
    """

    path: Path
    receiver: Hashable
    start_ns: int
    end_ns: int
    frequency_hz: float | None
    width_hz: float

    @property
    def duration_ns(self) -> int:
        """From the first sample to the last."""
        return self.end_ns - self.start_ns

    @property
    def minutes(self) -> range:
        """Those that it has samples of, counted from 1970."""
        return range(self.start_ns // _MINUTE_NS, self.end_ns // _MINUTE_NS + 1)

    def share_with(self, other: "Delivery") -> float:
        """The share of the shorter file's time in which both record; 0 if they are tuned to different signals."""
        if self.frequency_hz is not None and other.frequency_hz is not None:
            narrower_hz = min(self.width_hz, other.width_hz)
            if abs(self.frequency_hz - other.frequency_hz) > _SHARED * narrower_hz:
                return 0.0
        overlap_ns = min(self.end_ns, other.end_ns) - max(self.start_ns, other.start_ns)
        return overlap_ns / max(1, min(self.duration_ns, other.duration_ns))


@dataclass(eq=False, slots=True)
class Group:
    """Files of one time and frequency.

    Attributes:
        changed_s: when a file last joined; None once the group has been handed out.
    """

    files: dict[Path, Delivery] = field(default_factory=dict)
    changed_s: float | None = None
    minutes: set[int] = field(default_factory=set)

    @property
    def receivers(self) -> set[Hashable]:
        """Those that have delivered."""
        return {one.receiver for one in self.files.values()}

    @property
    def is_enough(self) -> bool:
        """Whether a position can come of it."""
        return len(self.receivers) >= ENOUGH_RECEIVERS

    @property
    def is_closed(self) -> bool:
        """Whether it has been used. A group of too few stays open for files that come late."""
        return self.changed_s is None and self.is_enough

    @property
    def longest(self) -> Delivery:
        """The file that stands for the group's time."""
        return max(self.files.values(), key=lambda one: one.duration_ns)

    def usable(self) -> list[Delivery]:
        """The files by name, without the stubs of dropped connections if enough others remain."""
        files = sorted(self.files.values(), key=lambda one: one.path)
        whole = [one for one in files if one.duration_ns >= _SHARED * self.longest.duration_ns]
        return whole if len({one.receiver for one in whole}) >= ENOUGH_RECEIVERS else files

    def fit(self, file: Delivery) -> float:
        """How much of its time a file shares with the group; 0 if it does not belong here."""
        share = file.share_with(self.longest)
        # A receiver's next file may overlap the group too; only the rest of an interrupted one lies within it.
        is_another = any(one.receiver == file.receiver and one.path != file.path for one in self.files.values())
        return share if share >= (1 - _SHARED if is_another else _SHARED) else 0.0


class Grouper:
    """Collects files into groups.

    Args:
        wait_s: how long after a group's last file the missing receivers are waited for.
    """

    def __init__(self, wait_s: float) -> None:
        self._wait_s = wait_s
        self._waiting: list[Group] = []
        self._handed_out: dict[Group, None] = {}
        self._by_minute: dict[int, dict[Group, None]] = {}
        """The groups that have samples of each minute, so that a file is compared only with those of its time."""

    def add(self, file: Delivery, now_s: float) -> bool:
        """Put a file into its group, in place of an earlier state of it. Returns False if that group is closed."""
        near = dict.fromkeys(group for minute in file.minutes for group in self._by_minute.get(minute, ()))
        fitting = [(fit, group) for group in near if (fit := group.fit(file))]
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
        """Remember files that an earlier run has used together."""
        group = Group({one.path: one for one in files})
        self._index(group)
        self._remember(group)

    def due(self, expected: Collection[Hashable], now_s: float) -> list[Group]:
        """Hand out, in order of time, the groups that are complete or have waited long enough.

        Args:
            expected: the receivers of a complete group; empty if they are unknown.
            now_s: on the clock of `add`.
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

    def _index(self, group: Group) -> None:
        group.minutes.update(group.longest.minutes)
        for minute in group.minutes:
            self._by_minute.setdefault(minute, {})[group] = None

    def _remember(self, group: Group) -> None:
        self._handed_out[group] = None
        if len(self._handed_out) > _REMEMBERED:
            del self._handed_out[oldest := next(iter(self._handed_out))]
            for minute in oldest.minutes:
                del self._by_minute[minute][oldest]
                if not self._by_minute[minute]:
                    del self._by_minute[minute]
