"""`make chaos`: cause every kind of failure under load, and check the outcome of every confirmed job.

Ends with a line of figures. The exit code is 0 only if no job was lost, answered differently or left in a queue, no
result was unexpected, and every limit was met.
"""

import argparse
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from deploy.local.command import run_command
from tests.chaos.report import Row, finished, summary, write
from tests.chaos.run import run_all
from tests.chaos.scenarios import QUICK, SCENARIOS
from tests.chaos.site import site
from tests.chaos.world import Scale

OUT: Final = Path("out/chaos")
SMALL: Final = Scale(jobs=400, rate=100.0, quick=True, soak_minutes=24.0)
"""The job count, job rate and soak test duration used with `--quick`.

The soak test cannot be much shorter. The memory allocator normally grows in steps of a few MiB, and in a very short
test such a step would look like a leak.
"""


def main(argv: Sequence[str] | None = None) -> int:
    """Run the selected scenarios and return the exit code."""
    arguments = _parser().parse_args(argv)
    default = SMALL if arguments.quick else Scale()
    soak_minutes = arguments.soak_minutes or default.soak_minutes
    scale = Scale(arguments.jobs or default.jobs, arguments.rate or default.rate, arguments.quick, soak_minutes)
    numbers = arguments.scenarios or (QUICK if arguments.quick else sorted(SCENARIOS))
    kept = finished(arguments.out, scale) if arguments.resume else []
    return run_command(lambda: _break(numbers, scale, arguments.out, _command(argv), kept))


def _break(numbers: Sequence[int], scale: Scale, out: Path, command: str, kept: Sequence[Row]) -> int:
    rows = [row for row in kept if row.number in numbers]
    missing = [number for number in numbers if number not in {row.number for row in rows}]
    with site() as shared:
        setting = shared.setting()
        for row in run_all(shared, missing, scale):
            rows = sorted([*rows, row], key=lambda row: row.number)
            _show(row)
            write(out, rows, command, scale, setting)
    if failed := [str(row.number) for row in rows if not row.clean]:  # The summary does not show broken bounds.
        print(f"failed scenarios: {', '.join(failed)}")
    print(summary(rows))
    return 1 if failed else 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos", description=__doc__)
    parser.add_argument(
        "--quick", action="store_true", help=f"smaller faults; by default only scenarios {', '.join(map(str, QUICK))}"
    )
    parser.add_argument(
        "--scenarios", type=_numbers, help="numbers with commas, or all; default: all, or six with --quick"
    )
    parser.add_argument("--jobs", type=int, default=0, help="minimum number per scenario")
    parser.add_argument("--rate", type=float, default=0.0, help="jobs per second")
    parser.add_argument("--soak-minutes", type=float, default=0.0, help="length of scenario 21")
    parser.add_argument(
        "--resume", action="store_true", help="keep what already succeeded on this commit, with the same options"
    )
    parser.add_argument("--out", type=Path, default=OUT, help="directory of report.json and report.md")
    return parser


def _numbers(text: str) -> list[int]:
    if text == "all":
        return sorted(SCENARIOS)
    known = ", ".join(map(str, sorted(SCENARIOS)))
    words = [word.strip() for word in text.split(",")]
    if not all(word.isdigit() and int(word) in SCENARIOS for word in words):
        raise argparse.ArgumentTypeError(f"{text!r}: numbers of scenarios, separated by commas; there are {known}")
    return [int(word) for word in words]


def _show(row: Row) -> None:
    mark = "ok  " if row.clean else "FAIL"
    print(
        f"{mark} {row.number:2} {row.name}: confirmed={row.confirmed} lost={row.lost} unexpected={row.unexpected} "
        f"differing={row.differing} left={row.left} re-inferred={row.re_inferred} in {row.took_s:.0f} s",
        flush=True,
    )
    if row.size:
        print(f"        size: {row.size}", flush=True)
    for check in row.checks:
        print(f"        {'  ' if check.holds else '! '}{check.what}: {check.measured} ({check.bound})", flush=True)
    for note in (*row.notes, row.failure):
        if note:
            print(f"        {note}", flush=True)


def _command(argv: Sequence[str] | None) -> str:
    return " ".join(["python -m tests.chaos", *(sys.argv[1:] if argv is None else argv)])


if __name__ == "__main__":
    sys.exit(main())
