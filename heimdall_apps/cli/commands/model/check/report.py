"""The report of a model's checks, for the terminal and as JSON."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final

from rich.console import Console, Group, RenderableType
from rich.table import Table
from rich.text import Text

from heimdall_apps.cli.console.finding import Finding, State
from heimdall_apps.cli.console.tables import print_whole

STATUS: Final = {State.WELL: "ok", State.NOTE: "warn", State.WRONG: "fail", State.SKIPPED: "skip"}
"""Label that the report shows for each state of a finding."""
INTERIOR: Final = "interior"
"""Name of the last step, which looks inside the graph. A model passes even if this step cannot finish."""
_PART: Final = "model"
_STYLES: Final = {State.WELL: "green", State.NOTE: "yellow", State.WRONG: "bold red", State.SKIPPED: "dim"}
_DIGEST_SHOWN: Final = 19  # "sha256:" and twelve digits


@dataclass(slots=True)
class Report:
    """The findings of all checks on one model.

    Attributes:
        model: the model's name as the user gave it.
        facts: properties of the file, such as its size, digest and opset.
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
        self.add(Finding(_PART, check, State.WELL, found, figures=figures))

    def warn(self, check: str, found: str, remedy: str, **figures: Any) -> None:
        """Add a check that passed with a warning."""
        self.add(Finding(_PART, check, State.NOTE, found, remedy, figures))

    def fail(self, check: str, found: str, remedy: str, **figures: Any) -> None:
        """Add a check that failed: the model must not serve."""
        self.add(Finding(_PART, check, State.WRONG, found, remedy, figures))

    def skip(self, check: str, found: str) -> None:
        """Add a check that could not be run."""
        self.add(Finding(_PART, check, State.SKIPPED, found))

    def count(self, state: State) -> int:
        """Return the number of findings with the given state."""
        return sum(finding.state is state for finding in self.findings)

    @property
    def passed(self) -> bool:
        """Whether nothing failed."""
        return not self.count(State.WRONG)

    def document(self) -> dict[str, Any]:
        """Return the report as the JSON document that `--json` prints."""
        checks = [
            {"check": f.what, "status": STATUS[f.state], "found": f.found}
            | ({"remedy": f.cure} if f.cure else {})
            | ({"figures": f.figures} if f.figures else {})
            for f in self.findings
        ]
        return {"model": self.model, "passed": self.passed, **self.facts, "checks": checks}


def show(report: Report, console: Console) -> None:
    """Print a report with one line per finding, each followed by its suggested fix."""
    print_whole(console, _head(report), _table(report), _verdict(report))


def _head(report: Report) -> Text:
    digest = str(report.facts.get("digest", ""))[:_DIGEST_SHOWN]
    return Text.assemble((report.model, "bold"), f"  {digest}…" if digest else "")


def _table(report: Report) -> Table:
    table = Table(box=None, show_header=False, pad_edge=False, padding=(0, 2, 0, 0))
    table.add_column(no_wrap=True)
    table.add_column(no_wrap=True)
    table.add_column(overflow="fold")
    before = ""
    for finding in report.findings:
        style = _STYLES[finding.state]
        name = "" if finding.what == before else finding.what
        table.add_row(Text(STATUS[finding.state], style=style), Text(name), _found(finding))
        before = finding.what
    return table


def _found(finding: Finding) -> RenderableType:
    text = Text(finding.found, style="dim" if finding.state is State.SKIPPED else "")
    return Group(text, Text(f"→ {finding.cure}", style="cyan")) if finding.cure else text


def _verdict(report: Report) -> Text:
    counts = [
        f"{report.count(status)} {name}"
        for status, name in ((State.WRONG, "failed"), (State.NOTE, "warnings"), (State.SKIPPED, "not run"))
        if report.count(status)
    ]
    summary = ", ".join([f"{report.count(State.WELL)} ok", *counts])
    if report.passed:
        return Text(f"can serve: {summary}", style="green")
    return Text(f"cannot serve: {summary}", style="bold red")
