"""The findings of `heimdall doctor` and `heimdall model check`."""

from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any


class State(StrEnum):
    """Result of a check."""

    WELL = "well"
    NOTE = "note"
    """It works, but the user should know something about it."""
    WRONG = "wrong"
    SKIPPED = "skipped"
    """Not checked, because it depends on something that is wrong."""


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one check.

    Attributes:
        part: component, such as `RabbitMQ`.
        what: the thing checked, such as `queue heimdall.dead`.
        found: details in a sentence, without secrets.
        cure: what to do about it; empty if nothing.
        figures: its numbers, for programs.
    """

    part: str
    what: str
    state: State
    found: str = ""
    cure: str = ""
    figures: dict[str, Any] = field(default_factory=dict)


Findings = AsyncIterator[Finding]


@dataclass(frozen=True, slots=True)
class Part:
    """Creates the findings of one component."""

    name: str

    def well(self, what: str, found: str = "") -> Finding:
        """It works."""
        return Finding(self.name, what, State.WELL, found)

    def note(self, what: str, found: str, cure: str = "") -> Finding:
        """It works, but the user should know something about it."""
        return Finding(self.name, what, State.NOTE, found, cure)

    def wrong(self, what: str, found: str, cure: str) -> Finding:
        """It does not work."""
        return Finding(self.name, what, State.WRONG, found, cure)

    def skipped(self, what: str, found: str) -> Finding:
        """It was not checked, for the reason in `found`."""
        return Finding(self.name, what, State.SKIPPED, found)
