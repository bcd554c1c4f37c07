"""Count the input that a command skips, so that the command can print a summary when it ends.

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
    """A record of skipped input: its kind (such as "files"), an example with location and reason, and a count."""

    kind: str
    example: str
    number: int = 1


def log_omissions(
    log: logging.Logger, text: str, omissions: Sequence[Omission], level: int = logging.WARNING, *, recurs: bool = False
) -> None:
    """Log a message about skipped input, and attach the counts for the command's final summary.

    Set `recurs` for a message that repeats, for example for every window. Commands then show it only once.
    """
    log.log(level, "%s", printable(for_caller(text)), extra={"omissions": omissions, "recurs": recurs})


def log_skipped(log: logging.Logger, kind: str, reason: object, number: int = 1) -> None:
    """Log a warning that some unusable input was skipped, and count it for the final summary."""
    log_omissions(log, f"skipped: {reason}", [Omission(kind, str(reason), number)])


def count_omission(log: logging.Logger, omission: Omission) -> None:
    """Count skipped input for the final summary without showing a message. A negative number reduces the count."""
    log.info("%s left out: %+d", omission.kind, omission.number, extra={"omissions": [omission], "only_counts": True})


class Omissions:
    """Counts skipped input by kind, and keeps the first example of each. Its size does not grow with the input."""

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
        """Count skipped input, and immediately log the first occurrence of each kind.

        A live stream does not end, so its user would never see the final summary.
        """
        if kind not in self._counts:
            logger.warning("%s; %s are left out", printable(example), kind)
        self.add(kind, example, count)

    def add_logged(self, record: logging.LogRecord) -> bool:
        """Count the omissions attached to a log record, and return whether the record should be displayed."""
        omissions: Sequence[Omission] = getattr(record, "omissions", ())
        is_known = all(omission.kind in self._counts for omission in omissions)
        for omission in omissions:
            self.add(*omission)
        return not (getattr(record, "only_counts", False) or (is_known and getattr(record, "recurs", False)))

    def notes(self) -> list[str]:
        """Return one summary line for each kind of skipped input."""
        return [
            printable(f"{kind} left out: {count:,}; the first was {self._first[kind]}")
            for kind, count in self._counts.items()
        ]
