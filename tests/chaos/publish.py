"""Insert chaos test results into tests/chaos/README.md, and their headline into docs/reliability.md.

Usage: `python -m tests.chaos.publish [report.json …]`
"""

import json
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from docs.markers import release, replaced
from tests.chaos.report import Row, read_row, summary
from tests.chaos.scenarios import SCENARIOS

PAGE: Final = Path("tests/chaos/README.md")
HEADLINE_PAGE: Final = Path("docs/reliability.md")
REPORT: Final = Path("out/chaos/report.json")
BEGIN: Final = "<!-- chaos: begin -->"
END: Final = "<!-- chaos: end -->"


def section(reports: Sequence[dict[str, Any]]) -> str:
    """Merge reports into a Markdown section. If a scenario ran more than once, its last run is used.

    Raises:
        ValueError: the reports come from different commits.
    """
    commits = sorted({report["commit"] for report in reports})
    if len(commits) > 1:
        raise ValueError(f"the reports must be of one commit, not of {', '.join(commits)}")
    runs = _runs(reports)
    rows = [row for _, row in sorted({row.number: row for row in runs}.items())]
    repeated = ", ".join(map(str, sorted({row.number for row in runs if not row.clean and row not in rows})))
    remark = f"Repeated after a failure: {repeated}.\n\n" if repeated else ""
    if failed := [str(row.number) for row in rows if not row.clean]:
        remark += f"**Failed: {', '.join(failed)}.**\n\n"
    rates = " or ".join(dict.fromkeys(f"{report['scale']['rate']:g}" for report in reports))
    introduction = (
        f"Measured with Heimdall {release()}, {reports[-1]['setting']}.\n"
        f"The scenarios took {sum(row.took_s for row in rows) / 60:.0f} minutes in total. "
        f"The usual load was {rates} jobs a second."
    )
    commands = "\n".join(f"$ {report['command']}" for report in reports)
    return f"{introduction}\n\n```text\n{commands}\n{summary(rows)}\n```\n\n{remark}{scenario_table(rows)}"


def headline(reports: Sequence[dict[str, Any]]) -> str:
    """Summarise reports in a sentence. Failed runs count even if their scenario was repeated and then passed."""
    runs = _runs(reports)
    scenarios = {row.number for row in runs}
    passed = scenarios - {row.number for row in runs if not row.clean}
    lost, confirmed = sum(row.lost for row in runs), sum(row.confirmed for row in runs)
    return (
        f"With Heimdall {release()}, {len(passed)} of {len(scenarios)} scenarios passed, "
        f"and {lost:,} of {confirmed:,} confirmed jobs were lost.\n"
    )


def _runs(reports: Sequence[dict[str, Any]]) -> list[Row]:
    return [read_row(entry) for report in reports for entry in report["scenarios"]]


def scenario_table(rows: Sequence[Row]) -> str:
    """Format every scenario's fault as a Markdown table, with the size that it had in `rows`."""
    ran = {row.number: f"{row.size}|{row.confirmed:,}" for row in rows}
    lines = [f"|{number}|{scenario.name}|{ran.get(number, 'not run|')}|\n" for number, scenario in SCENARIOS.items()]
    return "||fault|size in this run|confirmed jobs|\n|--:|---|---|--:|\n" + "".join(lines)


def main(argv: Sequence[str] | None = None) -> int:
    """Update both pages from the given reports and return the exit code."""
    sources = [Path(name) for name in (sys.argv[1:] if argv is None else argv)] or [REPORT]
    try:
        reports = [json.loads(source.read_text()) for source in sources]
        results = {PAGE: section(reports), HEADLINE_PAGE: headline(reports)}
        pages = {page: replaced(page.read_text(), BEGIN, END, text) for page, text in results.items()}
    except (OSError, ValueError, KeyError) as error:
        print(f"error: the pages are unchanged: {error!r}; `make chaos` writes the report", file=sys.stderr)
        return 1
    for page, text in pages.items():
        page.write_text(text)
    print(f"{PAGE}, {HEADLINE_PAGE}: scenarios of {', '.join(map(str, sources))}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
