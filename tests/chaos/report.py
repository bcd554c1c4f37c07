"""Format the results of a chaos run as JSON, as Markdown tables and as a summary line."""

import json
import re
import subprocess
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass
from functools import cache
from pathlib import Path
from typing import Any, Final

from tests.chaos.world import Check, Scale, World

SHOWN: Final = 5
_ROUTINE: Final = {
    "workers drain and exit with 0",
    "answered, not stored",
    "stored, not answered",
    "without an event",
    "results that no model computed",
    "tasks that ended",
    "batches that crashed",
}
"""Names of the checks that most chaos scenarios make. The report lists these checks only if they fail."""
_INCIDENTAL: Final = re.compile(r"(?:/[\w.-]+)+/heimdall(?:-[\w-]*|$)|(?<=sha256:[0-9a-f]{8})[0-9a-f]+")
"""Pattern for text omitted from the report: temporary paths, and all but the start of each digest."""


@dataclass(frozen=True)
class Row:
    """The results of one scenario.

    Attributes:
        recovery_s: longest time from the end of a fault to the next reply, or None if no reply followed.
        failure: the error that kept the scenario from being evaluated, or an empty string.
        size: how large the faults and the load were in this run, or an empty string if they are always the same.
    """

    number: int
    name: str
    expected: str
    confirmed: int
    lost: int
    unexpected: int
    differing: int
    re_inferred: int | None
    repeated: int
    left: int
    recovery_s: float | None
    took_s: float
    checks: tuple[Check, ...]
    notes: tuple[str, ...] = ()
    failure: str = ""
    size: str = ""

    @property
    def clean(self) -> bool:
        """Whether the scenario passed, meaning that every job was handled correctly and every check held."""
        counts = self.lost or self.unexpected or self.differing or self.left
        return not (counts or self.failure) and all(check.holds for check in self.checks)


def row(number: int, name: str, expected: str, world: World, took_s: float, failure: str = "") -> Row:
    """Build the report row for a scenario, even if it was aborted before evaluation."""
    verdict, size = world.verdict, "; ".join(world.sizes)
    if verdict is None:
        checks, notes, failure = tuple(world.checks), tuple(world.notes), failure or "not settled"
        return Row(number, name, expected, 0, 0, 0, 0, 0, 0, 0, None, took_s, checks, notes, failure, size)
    kinds = {"lost": verdict.lost, "unexpected": verdict.unexpected, "differing": verdict.differing}
    examples = [f"{kind}: {', '.join(jobs[:SHOWN])}" for kind, jobs in kinds.items() if jobs]
    return Row(
        number=number,
        name=name,
        expected=expected,
        confirmed=verdict.confirmed,
        **{kind: len(jobs) for kind, jobs in kinds.items()},
        re_inferred=verdict.re_inferred,
        repeated=verdict.repeated,
        left=verdict.left,
        recovery_s=world.recovery_s,
        took_s=took_s,
        checks=tuple(world.checks),
        notes=(*world.notes, *examples),
        failure=failure,
        size=size,
    )


def summary(rows: Sequence[Row]) -> str:
    """Return a one-line summary with the totals of all scenarios."""
    names = ("confirmed", "lost", "unexpected", "differing", "left")
    sums = " ".join(f"{name}={sum(getattr(row, name) for row in rows)}" for name in names)
    return f"chaos: scenarios={len(rows)} {sums}"


def document(rows: Sequence[Row], command: str, scale: Scale, setting: str) -> dict[str, Any]:
    """Return the report as a JSON-serialisable dict. `setting` names the servers and the machine."""
    scenarios = [{**asdict(row), "clean": row.clean} for row in rows]
    about = {"command": command, "commit": _commit(), "scale": asdict(scale), "setting": setting}
    return {**about, "summary": summary(rows), "scenarios": scenarios}


def finished(directory: Path, scale: Scale) -> list[Row]:
    """Return the passed scenarios of an earlier run, so that `--resume` can skip them.

    The list is empty if the commit or scale differs, or if there are uncommitted changes.
    """
    file = directory / "report.json"
    report = json.loads(file.read_text()) if file.exists() else {}
    if (report.get("commit"), report.get("scale")) != (_commit(), asdict(scale)) or _commit().endswith("-dirty"):
        return []
    return [read_row(row) for row in report["scenarios"] if row["clean"]]


def read_row(entry: dict[str, Any]) -> Row:
    """Parse one scenario's entry in the JSON report."""
    checks = tuple(Check(**check) for check in entry["checks"])
    fields = {name: entry[name] for name in Row.__dataclass_fields__}
    return Row(**{**fields, "checks": checks, "notes": tuple(entry["notes"])})


@cache
def _commit() -> str:
    """Return the current commit hash, followed by `-dirty` if there are uncommitted changes.

    The result is cached because files may change during the run.
    """
    output = subprocess.run(
        ["git", "describe", "--always", "--abbrev=10", "--exclude=*", "--dirty"],
        check=False,
        capture_output=True,
        text=True,
    )
    return output.stdout.strip() or "unknown"


def table(rows: Sequence[Row]) -> str:
    """Format the report as two Markdown tables: job counts, and scenario-specific checks."""
    counts = ("confirmed", "lost", "unexpected", "differing", "inferred again", "left", "recovery, s", "bounds")
    bounds = [line for result in rows for line in _bounds(result)]
    first = _markdown(("", "scenario", "size", *counts), [_counts(result) for result in rows])
    return f"{first}\n{_markdown(('', 'check', 'measured', 'bound'), bounds)}"


def _counts(result: Row) -> Sequence[object]:
    again = "-" if result.re_inferred is None else result.re_inferred
    recovery = "-" if result.recovery_s is None else f"{result.recovery_s:.1f}"
    broken = result.failure or ("" if all(check.holds for check in result.checks) else "broken")
    counts = (f"{result.confirmed:,}", result.lost, result.unexpected, result.differing, again, result.left)
    return result.number, result.name, result.size, *counts, recovery, f"**{broken}**" if broken else "held"


def _bounds(result: Row) -> Iterator[Sequence[object]]:
    """Yield a table row for each of a scenario's checks and notes, grouping repeated measurements."""
    measured: dict[tuple[str, str], list[str]] = {}
    for check in result.checks:
        if not check.holds or check.what not in _ROUTINE:
            shown = (check.measured or "yes") if check.holds else f"**broken** {check.measured}"
            measured.setdefault((check.what, check.bound), []).append(shown)
    for (what, bound), values in measured.items():
        yield result.number, what, ", ".join(values), bound
    for note in result.notes:
        yield result.number, "", note, ""


def _markdown(head: Sequence[str], lines: Sequence[Sequence[object]]) -> str:
    return "".join(f"| {' | '.join(map(_cell, line))} |\n" for line in [head, ["---"] * len(head), *lines])


def write(directory: Path, rows: Sequence[Row], command: str, scale: Scale, setting: str) -> None:
    """Write `report.json` and `report.md`."""
    directory.mkdir(parents=True, exist_ok=True)
    report = document(rows, command, scale, setting)
    (directory / "report.json").write_text(json.dumps(report, indent=1, ensure_ascii=False) + "\n")
    text = f"`{command}`\n\n{table(rows)}\n`{report['summary']}`\n"
    (directory / "report.md").write_text(text)


def _cell(value: object) -> str:
    """Escape a table cell for Markdown."""
    return _INCIDENTAL.sub("…", str(value)).replace("|", "\\|").replace("\n", " ").replace("[", "\\[")
