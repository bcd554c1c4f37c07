"""The report of what the client's steps left out of their input, and of what they assumed about it.

Every file, capture, row and uplink is either used, or reported here with its reason.
"""

import logging
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from threading import RLock
from typing import NamedTuple

from heimdall.errors.message import Message

logger = logging.getLogger(__name__)


class Omission(NamedTuple):
    """Skipped input of one kind.

    Attributes:
        kind: what was skipped, such as `files` or `receptions`.
        example: where the first of them is, and why it was skipped.
        number: how many were skipped.
    """

    kind: str
    example: str
    number: int = 1


class InputReport:
    """What was left out of the input, and what was assumed about it. Commands print this report when they end.

    Pass one object as `report=` to any number of calls, also from several threads. Skipped input is only counted, so
    the report does not grow with it.

    Examples:
        >>> report = heimdall.InputReport()
        >>> receivers = heimdall.read_receivers("examples/tables/receivers.csv")[1:]
        >>> table = heimdall.read_arrivals("examples/tables/arrivals.csv", receivers, time_sigma_ns=100, report=report)
        >>> fixes = list(heimdall.Locator().locate_many(table, report=report))
        >>> report.left_out["receptions"].number
        3
    """

    def __init__(self) -> None:
        self._counted: dict[str, Omission] = {}
        self._held: dict[str, dict[Hashable, str]] = {}
        self._wordings: dict[str, Callable[[int], str]] = {}
        self._warnings: dict[str, str] = {}
        self._lock = RLock()

    def __repr__(self) -> str:
        skipped = sum(omission.number for omission in self.left_out.values())
        return f"<InputReport: {skipped:,} item(s) left out, {len(self.warnings)} warning(s); see summary()>"

    @property
    def left_out(self) -> dict[str, Omission]:
        """The skipped input, by its kind."""
        return {kind: omission._replace(example=str(omission.example)) for kind, omission in self._omissions().items()}

    def _omissions(self) -> dict[str, Omission]:
        with self._lock:
            held = (Omission(kind, next(iter(own.values())), len(own)) for kind, own in self._held.items() if own)
            return {omission.kind: omission for omission in (*held, *self._counted.values())}

    @property
    def warnings(self) -> dict[str, str]:
        """The assumptions and doubts that concern the fixes, as {warning code: latest message}."""
        with self._lock:
            return {code: str(message) for code, message in self._warnings.items()}

    def summary(self) -> list[str]:
        """Return one line for each kind of skipped input, and one for each warning."""
        return list(map(str, self.messages()))

    def messages(self) -> list[Message]:
        """Return the summary in the form from which commands word it, with their flags in place of parameters."""
        with self._lock:
            lines = [*map(self._line, self._omissions().values()), *self._warnings.values()]
        return [Message(line).escaped() for line in lines]

    def warn_of_no_fix(self) -> None:
        """Record that nothing was left to locate, with the most frequent cause."""
        most = max(self._omissions().values(), key=lambda omission: omission.number, default=None)
        why = (
            Message("all input was left out (", self._line(most), ")") if most else "the input contains no transmission"
        )
        self.warn("no_fix", Message("there is no fix, because ", why))

    def _line(self, omission: Omission) -> str:
        kind, example, number = omission
        wording = self._wordings.get(kind)
        return wording(number) if wording else Message(f"{kind} left out: {number:,}; the first was ", example)

    def add(self, kind: str, example: str, number: int = 1, wording: Callable[[int], str] | None = None) -> bool:
        """Count skipped input, and return whether it is the first of its kind.

        Args:
            kind: what was skipped, such as "rows without a name".
            example: where it is, and why it was skipped.
            number: how many were skipped.
            wording: turns the total into this kind's line of the summary, if the usual line does not suit.
        """
        with self._lock:
            before = self._counted.get(kind)
            if before is None:
                self._counted[kind] = Omission(kind, example, number)
            else:
                self._counted[kind] = before._replace(number=before.number + number)
            if wording:
                self._wordings[kind] = wording
        return before is None

    def announce(self, kind: str, example: str, number: int = 1) -> None:
        """Count skipped input, and log the first of each kind at once, because a live stream has no end."""
        if self.add(kind, example, number):
            logger.warning("%s; %s are left out", Message(example).escaped(), kind)

    def skip(self, kind: str, reason: object, number: int = 1) -> None:
        """Count unusable input, and log a warning with the reason."""
        self.add(kind, Message(reason), number)
        logger.warning("skipped: %s", Message(reason).escaped())

    def hold(self, kind: str, key: Hashable, example: str) -> None:
        """Count an item as skipped until `release` is called with its key, such as a file that may still be used."""
        with self._lock:
            self._held.setdefault(kind, {})[key] = example

    def release(self, kind: str, key: Hashable) -> None:
        """Stop counting an item that `hold` has counted."""
        with self._lock:
            self._held.get(kind, {}).pop(key, None)

    def warn(self, code: str, message: str | None) -> None:
        """Record a warning, replacing the last one with this code. None withdraws it."""
        with self._lock:
            if message is None:
                self._warnings.pop(code, None)
            else:
                self._warnings[code] = message


@contextmanager
def reporting(given: InputReport | None, prefix: str = "") -> Iterator[InputReport]:
    """Yield the caller's report. Without one, yield a new report, and log its summary at the end."""
    report = given or InputReport()
    yield report
    if given is None:
        log_summary(report, prefix)


def log_summary(report: InputReport, prefix: str = "") -> None:
    """Log each line of a report's summary as a warning."""
    for line in report.messages():
        logger.warning("%s%s", "" if line.startswith(prefix) else prefix, line)
