"""Count what a run leaves out of its input, so that it can end by saying so."""

import logging
from collections import Counter

from heimdall.wire.text import printable

logger = logging.getLogger(__name__)


class Omissions:
    """The number of omissions of each kind, with the first as an example. Its size does not grow with the input."""

    def __init__(self) -> None:
        self._counts: Counter[str] = Counter()
        self._first: dict[str, str] = {}

    def add(self, kind: str, example: str, count: int = 1) -> None:
        """Count omissions of a kind, such as "rows without a transmission". The example says where and why."""
        self._counts[kind] += count
        self._first.setdefault(kind, example)

    def announce(self, kind: str, example: str, count: int = 1) -> None:
        """Like `add`, but the first of a kind is also logged at once, because a live input has no end."""
        if kind not in self._counts:
            logger.warning("%s; %s are left out", printable(example), kind)
        self.add(kind, example, count)

    def notes(self) -> list[str]:
        """A line for each kind."""
        return [
            f"{kind} left out: {count:,}; the first was {printable(self._first[kind])}"
            for kind, count in self._counts.items()
        ]
