"""The findings of a model's checks."""

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any


class Status(StrEnum):
    """Result of a check; `SKIP` = not run, because it depends on a failed one."""

    OK = "ok"
    WARN = "warn"
    FAIL = "fail"
    SKIP = "skip"


@dataclass(frozen=True, slots=True)
class Finding:
    """The outcome of one check.

    Attributes:
        check: its name.
        found: the finding in a sentence.
        remedy: what to do about it; empty if nothing.
        figures: its numbers, for programs.
    """

    check: str
    status: Status
    found: str
    remedy: str = ""
    figures: dict[str, Any] = field(default_factory=dict)


@dataclass(slots=True)
class Report:
    """All findings on a model.

    Attributes:
        model: as the user named it.
        facts: of the file: bytes, digest, opset.
        on_finding: called with each new finding.
    """

    model: str
    facts: dict[str, Any] = field(default_factory=dict)
    findings: list[Finding] = field(default_factory=list)
    on_finding: Callable[[Finding], None] = lambda _: None

    def add(self, finding: Finding) -> None:
        """Add a finding."""
        self.findings.append(finding)
        self.on_finding(finding)

    def ok(self, check: str, found: str, **figures: Any) -> None:
        """Add a check that passed."""
        self.add(Finding(check, Status.OK, found, figures=figures))

    def warn(self, check: str, found: str, remedy: str, **figures: Any) -> None:
        """Add a check that passed with a warning."""
        self.add(Finding(check, Status.WARN, found, remedy, figures))

    def fail(self, check: str, found: str, remedy: str, **figures: Any) -> None:
        """Add a check that failed: the model must not serve."""
        self.add(Finding(check, Status.FAIL, found, remedy, figures))

    def skip(self, check: str, found: str) -> None:
        """Add a check that could not be run."""
        self.add(Finding(check, Status.SKIP, found))

    def count(self, status: Status) -> int:
        """Number of findings of a status."""
        return sum(finding.status is status for finding in self.findings)

    @property
    def passed(self) -> bool:
        """Whether nothing failed."""
        return not self.count(Status.FAIL)

    def document(self) -> dict[str, Any]:
        """The JSON document of `--json`."""
        checks = [
            {"check": f.check, "status": str(f.status), "found": f.found}
            | ({"remedy": f.remedy} if f.remedy else {})
            | ({"figures": f.figures} if f.figures else {})
            for f in self.findings
        ]
        return {"model": self.model, "passed": self.passed, **self.facts, "checks": checks}
