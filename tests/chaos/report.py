"""The report of a run: a row per scenario, as JSON, as a table and as a summary line."""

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
"""Checks that most scenarios make. The table lists them only if they fail."""
_INCIDENTAL: Final = re.compile(r"(?:/[\w.-]+)+/heimdall(?:-[\w-]*|$)|(?<=sha256:[0-9a-f]{8})[0-9a-f]+")
"""Temporary folders, and the tails of digests."""


@dataclass(frozen=True)
class Row:
    """The report on one scenario.

    Attributes:
        recovery_s: longest time from the end of a disturbance to the next reply; None if there was no further reply.
        failure: why the scenario could not be judged; empty if it could.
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

    @property
    def clean(self) -> bool:
        """Whether no job was lost, unexpected, differing or left, and every bound held."""
        counts = self.lost or self.unexpected or self.differing or self.left
        return not (counts or self.failure) and all(check.holds for check in self.checks)


def row(number: int, name: str, expected: str, world: World, took_s: float, failure: str = "") -> Row:
    """The row for a world, settled or not."""
    found = world.verdict
    if found is None:
        checks, notes = tuple(world.checks), tuple(world.notes)
        return Row(number, name, expected, 0, 0, 0, 0, 0, 0, 0, None, took_s, checks, notes, failure or "not settled")
    kinds = {"lost": found.lost, "unexpected": found.unexpected, "differing": found.differing}
    examples = [f"{kind}: {', '.join(jobs[:SHOWN])}" for kind, jobs in kinds.items() if jobs]
    return Row(
        number=number,
        name=name,
        expected=expected,
        confirmed=found.confirmed,
        **{kind: len(jobs) for kind, jobs in kinds.items()},
        re_inferred=found.re_inferred,
        repeated=found.repeated,
        left=found.left,
        recovery_s=world.recovery_s,
        took_s=took_s,
        checks=tuple(world.checks),
        notes=(*world.notes, *examples),
        failure=failure,
    )


def summary(rows: Sequence[Row]) -> str:
    """The last line of the output."""
    names = ("confirmed", "lost", "unexpected", "differing", "left")
    sums = " ".join(f"{name}={sum(getattr(row, name) for row in rows)}" for name in names)
    return f"chaos: scenarios={len(rows)} {sums}"


def document(rows: Sequence[Row], command: str, scale: Scale) -> dict[str, Any]:
    """The report as JSON."""
    scenarios = [{**asdict(row), "clean": row.clean} for row in rows]
    about = {"command": command, "commit": _commit(), "scale": asdict(scale)}
    return {**about, "summary": summary(rows), "scenarios": scenarios}


def finished(directory: Path, scale: Scale) -> list[Row]:
    """The clean rows of an earlier run on the same commit and of the same size; none if files were changed."""
    file = directory / "report.json"
    found = json.loads(file.read_text()) if file.exists() else {}
    if (found.get("commit"), found.get("scale")) != (_commit(), asdict(scale)) or _commit().endswith("-dirty"):
        return []
    return [read_row(row) for row in found["scenarios"] if row["clean"]]


def read_row(found: dict[str, Any]) -> Row:
    """A row from the JSON report."""
    checks = tuple(Check(**check) for check in found["checks"])
    fields = {name: found[name] for name in Row.__dataclass_fields__}
    return Row(**{**fields, "checks": checks, "notes": tuple(found["notes"])})


@cache
def _commit() -> str:
    """The tested commit, and whether files differ from it. Cached, because files may change during the run."""
    output = subprocess.run(
        ["git", "describe", "--always", "--abbrev=10", "--exclude=*", "--dirty"],
        check=False,
        capture_output=True,
        text=True,
    )
    return output.stdout.strip() or "unknown"


def table(rows: Sequence[Row]) -> str:
    """The report as Markdown: a table of counts, and one of each scenario's own bounds."""
    counts = ("confirmed", "lost", "unexpected", "differing", "inferred again", "left", "recovery, s", "bounds")
    bounds = [line for found in rows for line in _bounds(found)]
    first = _markdown(("", "scenario", *counts), [_counts(found) for found in rows])
    return f"{first}\n{_markdown(('', 'check', 'measured', 'bound'), bounds)}"


def _counts(found: Row) -> Sequence[object]:
    again = "-" if found.re_inferred is None else found.re_inferred
    recovery = "-" if found.recovery_s is None else f"{found.recovery_s:.1f}"
    broken = found.failure or ("" if all(check.holds for check in found.checks) else "broken")
    counts = (f"{found.confirmed:,}", found.lost, found.unexpected, found.differing, again, found.left)
    return found.number, found.name, *counts, recovery, f"**{broken}**" if broken else "held"


def _bounds(found: Row) -> Iterator[Sequence[object]]:
    """A line for each check, with all its measurements, and for each note."""
    measured: dict[tuple[str, str], list[str]] = {}
    for check in found.checks:
        if not check.holds or check.what not in _ROUTINE:
            shown = (check.measured or "yes") if check.holds else f"**broken** {check.measured}"
            measured.setdefault((check.what, check.bound), []).append(shown)
    for (what, bound), values in measured.items():
        yield found.number, what, ", ".join(values), bound
    for note in found.notes:
        yield found.number, "", note, ""


def _markdown(head: Sequence[str], lines: Sequence[Sequence[object]]) -> str:
    return "".join(f"| {' | '.join(map(_cell, line))} |\n" for line in [head, ["---"] * len(head), *lines])


def write(directory: Path, rows: Sequence[Row], command: str, scale: Scale) -> None:
    """Write `report.json` and `report.md`."""
    directory.mkdir(parents=True, exist_ok=True)
    found = document(rows, command, scale)
    (directory / "report.json").write_text(json.dumps(found, indent=1, ensure_ascii=False) + "\n")
    text = f"`{command}`\n\n{table(rows)}\n`{found['summary']}`\n"
    (directory / "report.md").write_text(text)


def _cell(value: object) -> str:
    """Escape a table cell for Markdown."""
    return _INCIDENTAL.sub("…", str(value)).replace("|", "\\|").replace("\n", " ").replace("[", "\\[")
