"""Check the tests' branch coverage on its own, because high line coverage can hide untested branches.

    python -m deploy.local.branches REPORT MIN_PERCENT

REPORT is the output of `coverage json`.
"""

import json
import sys
from pathlib import Path


def main() -> None:
    """Print the branch coverage. Exits with 1 if it is below the minimum."""
    report, min_percent = Path(sys.argv[1]), float(sys.argv[2])
    totals = json.loads(report.read_text())["totals"]
    covered, of = totals["covered_branches"], totals["num_branches"]
    percent = 100 * covered / of
    print(f"branches: {covered} of {of} covered, {percent:.1f} %")
    if percent < min_percent:
        sys.exit(f"branches: fewer than {min_percent:g} % are covered")


if __name__ == "__main__":
    main()
