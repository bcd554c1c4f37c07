"""Update the table in deploy/local/matrix/README.md: `python -m deploy.local.matrix.page`."""

import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from deploy.local.matrix.results import TIMED_OUT, RowResult, StepResult
from deploy.local.matrix.rows import OUT, ROWS
from docs.markers import release, replaced

ROOT: Final = Path(__file__).resolve().parents[3]
PAGE: Final = ROOT / "deploy/local/matrix/README.md"
BEGIN: Final = "<!-- matrix: begin -->"
END: Final = "<!-- matrix: end -->"

_HEAD: Final = (
    "root",
    "RabbitMQ",
    "Redis or Valkey",
    "Python",
    "demo",
    "tests",
    "AMQP 1.0",
    "faults of a cluster",
    "Heimdall",
)
_NOT_RUN: Final = "not run"


def read_results(folder: Path) -> list[RowResult]:
    """Read the saved result of each tested configuration, in the order of `ROWS`."""
    files = (folder / f"{row.name}.json" for row in ROWS)
    return [RowResult.read(file) for file in files if file.exists()]


def table(results: Sequence[RowResult]) -> str:
    """Format the compatibility table, which omits the reasons why tests were skipped."""
    lines = [_line(_HEAD), _line(["---"] * len(_HEAD)), *(_line(_cells(result)) for result in results)]
    return "\n".join([*lines, ""])


def main() -> int:
    """Update deploy/local/matrix/README.md. Return 1 if there are no results."""
    results = read_results(ROOT / OUT)
    if not results:
        print(f"error: {OUT} holds no result: run `make matrix`", file=sys.stderr)
        return 1
    PAGE.write_text(replaced(PAGE.read_text(encoding="utf-8"), BEGIN, END, table(results)), encoding="utf-8")
    return 0


def _cells(result: RowResult) -> list[str]:
    versions = [result.versions.get(name, "?") for name in ("RabbitMQ", "store", "Python")]
    cells = [_outcome(result.step.get(name)) for name in ("demo", "test", "amqp10", "cluster")]
    if result.partial:
        cells[1] += f"; only `{result.partial}`"
    return [result.row, *versions, *cells, release()]


def _outcome(step: StepResult | None) -> str:
    if step is None:
        return _NOT_RUN
    skipped = sum(step.skipped.values())
    counts = [
        f"{step.passed} passed",
        *(f"{n} {kind}" for n, kind in ((step.failed, "failed"), (skipped, "skipped")) if n),
    ]
    if step.code is None:
        counts.append(TIMED_OUT)
    return ", ".join(counts) + ("" if step.code in (0, None) or step.failed else f", exit code {step.code}")


def _line(cells: Sequence[str]) -> str:
    return "| " + " | ".join(cell.replace("|", "\\|") for cell in cells) + " |"


if __name__ == "__main__":
    sys.exit(main())
