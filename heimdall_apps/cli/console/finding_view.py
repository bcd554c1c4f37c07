"""Format findings for the terminal or as JSON."""

from collections.abc import Sequence
from dataclasses import asdict
from typing import Any, Final

from rich.text import Text

from heimdall.wire.text import printable
from heimdall_apps.cli.console.finding import Finding, State

_STYLES: Final = {State.WELL: "green", State.NOTE: "yellow", State.WRONG: "red", State.SKIPPED: "dim"}
_WIDTH: Final = max(map(len, State))


def line(finding: Finding) -> Text:
    """Format a finding for the terminal, with its remedy on a second line."""
    head = Text(f"{finding.state:<{_WIDTH}}  ", style=_STYLES[finding.state])
    head.append(f"{finding.part}: {finding.what}", style="default")
    if finding.found:
        head.append(f" - {printable(finding.found)}", style="default")
    if finding.cure:
        head.append(f"\n{' ' * _WIDTH}  cure: {printable(finding.cure)}", style="default")
    return head


def summary(findings: Sequence[Finding]) -> str:
    """Count the findings by state."""
    counts = {state: sum(finding.state is state for finding in findings) for state in State}
    return ", ".join(f"{count} {state}" for state, count in counts.items() if count)


def document(findings: Sequence[Finding]) -> dict[str, Any]:
    """Return the JSON document that `--json` prints."""
    listed = [{key: value for key, value in asdict(finding).items() if key != "figures"} for finding in findings]
    return {"well": not any(is_wrong(finding) for finding in findings), "findings": listed}


def is_wrong(finding: Finding) -> bool:
    """Return whether the finding is an error."""
    return finding.state is State.WRONG
