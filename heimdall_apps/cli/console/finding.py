"""The findings of `heimdall doctor` and `heimdall model check`."""

from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any


class State(StrEnum):
    """Result of a check."""

    WELL = "well"
    NOTE = "note"
    """The check passed, but found something that the user should know."""
    WRONG = "wrong"
    SKIPPED = "skipped"
    """The check was not run, because a check that it depends on failed."""


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one check.

    Attributes:
        part: component, such as `RabbitMQ`.
        what: the thing checked, such as `queue heimdall.dead`.
        found: details in a sentence, without secrets.
        cure: the suggested remedy, or an empty string.
        figures: measured values in machine-readable form.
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
    """A factory for the check results (findings) of one system component, such as RabbitMQ."""

    name: str

    def well(self, what: str, found: str = "") -> Finding:
        """Return a finding for a check that passed."""
        return Finding(self.name, what, State.WELL, found)

    def note(self, what: str, found: str, cure: str = "") -> Finding:
        """Return a finding for a check that passed, but found something that the user should know."""
        return Finding(self.name, what, State.NOTE, found, cure)

    def wrong(self, what: str, found: str, cure: str) -> Finding:
        """Return a finding for a check that failed."""
        return Finding(self.name, what, State.WRONG, found, cure)

    def skipped(self, what: str, found: str) -> Finding:
        """Return a finding for a check that was skipped, with the reason in `found`."""
        return Finding(self.name, what, State.SKIPPED, found)
