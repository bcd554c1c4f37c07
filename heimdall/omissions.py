"""Count what a run leaves out of its input, so that it can end by saying so.

Every file, capture, row and uplink is either used, or reported here with its reason.
"""

import logging
from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from heimdall.option_names import for_caller
from heimdall.wire.text import printable

logger = logging.getLogger(__name__)


class Omission(NamedTuple):
    """Some input that is left out: its kind, such as "files"; where and why; and how many they are."""

    kind: str
    example: str
    number: int = 1


def log_omissions(
    log: logging.Logger, text: str, omissions: Sequence[Omission], level: int = logging.WARNING, *, recurs: bool = False
) -> None:
    """Log a message with the omissions that it stands for, which commands add up for their last lines.

    A message that `recurs`, as for every window of a recording, is shown by commands only once.
    """
    log.log(level, "%s", printable(for_caller(text)), extra={"omissions": omissions, "recurs": recurs})


def log_skipped(log: logging.Logger, kind: str, reason: object, number: int = 1) -> None:
    """Report input that a run cannot use, and goes on without."""
    log_omissions(log, f"skipped: {reason}", [Omission(kind, str(reason), number)])


def count_omission(log: logging.Logger, omission: Omission) -> None:
    """Add to a command's last lines without a message now. A negative number takes an earlier count back."""
    log.info("%s left out: %+d", omission.kind, omission.number, extra={"omissions": [omission], "only_counts": True})


class Omissions:
    """The number of omissions of each kind, with the first as an example. Its size does not grow with the input."""

    def __init__(self) -> None:
        self._counts: Counter[str] = Counter()
        self._first: dict[str, str] = {}

    def add(self, kind: str, example: str, count: int = 1) -> None:
        """Count omissions of a kind, such as "rows without a transmission". The example says where and why."""
        self._counts[kind] += count
        self._first.setdefault(kind, example)
        if self._counts[kind] <= 0:
            del self._counts[kind], self._first[kind]

    def announce(self, kind: str, example: str, count: int = 1) -> None:
        """Like `add`, but the first of a kind is also logged at once, because a live input has no end."""
        if kind not in self._counts:
            logger.warning("%s; %s are left out", printable(example), kind)
        self.add(kind, example, count)

    def add_logged(self, record: logging.LogRecord) -> bool:
        """Count the omissions of a log record, if it has any. Returns whether it is worth showing."""
        omissions: Sequence[Omission] = getattr(record, "omissions", ())
        is_known = all(omission.kind in self._counts for omission in omissions)
        for omission in omissions:
            self.add(*omission)
        return not (getattr(record, "only_counts", False) or (is_known and getattr(record, "recurs", False)))

    def notes(self) -> list[str]:
        """A line for each kind."""
        return [
            printable(f"{kind} left out: {count:,}; the first was {self._first[kind]}")
            for kind, count in self._counts.items()
        ]
