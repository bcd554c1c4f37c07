"""`make figures`: repeat the measurements and redraw the pictures in the manual.

The work is divided into parts, which can be run separately. docs/figures.json records each part's last duration and
commit.
"""

import argparse
import json
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from bench.workloads import WORKLOADS

ROOT: Final = Path(__file__).resolve().parent.parent
RUNS: Final = ROOT / "docs/figures.json"
_WORKLOADS: Final = " ".join(name for name in WORKLOADS if name != "convnext")  # That is the part `large`.


@dataclass(frozen=True, slots=True)
class Part:
    """A group of the manual's measurements or pictures that are regenerated together.

    Attributes:
        page: the manual page that shows the figures, or None if they are only printed.
        modules: the modules to run with `python -m`, in order and with their arguments.
    """

    page: str | None
    modules: tuple[str, ...]


PARTS: Final = {
    "benchmarks": Part(
        "docs/benchmarks.md",
        (
            f"bench --rounds 6 --workloads {_WORKLOADS} --under-load timing network --publish",
            "bench.local",
            "bench.local --parts wideband",
            "bench.growth",
        ),
    ),
    "load": Part(
        "docs/benchmarks.md",
        tuple(
            f"bench.load --servers conda-forge --publish{workload}"
            for workload in ("", " --workload narrow", " --workload resnet", " --workload resnet_int8")
        ),
    ),
    "large": Part("docs/benchmarks.md", ("bench.large", "bench.large --processes 2")),
    "reliability": Part("tests/chaos/README.md", ("tests.chaos --quick --scenarios all", "tests.chaos.publish")),
    "evaluation": Part(
        "examples/models/torino.card.md",
        (
            "examples.training.evaluate --network torino",
            "examples.training.evaluate --network northwest",
            "bench.accuracy.timing.evaluate",
        ),
    ),
    "situations": Part("docs/builtin-model.md", ("bench.accuracy.timing.situations",)),
    "bound": Part("docs/methods.md", ("bench.accuracy.timing.efficiency",)),
    "band": Part("bench/accuracy/README.md", ("bench.accuracy.band", "bench.accuracy.band.picture")),
    "clocks": Part("bench/accuracy/README.md", ("bench.accuracy.clocks", "bench.accuracy.wander")),
    "powder": Part("examples/models/powder.card.md", ("examples.powder", "examples.powder.card")),
    "map": Part("docs/map.md", ("examples.map.pictures", "examples.kiwi.picture")),
    "fuzz": Part(None, ("tests.fuzz",)),
}


def main(argv: Sequence[str] | None = None, run: Callable[[str], bool] | None = None) -> int:
    """Regenerate the requested groups of figures, after printing their expected durations.

    Return exit code 1 if any group fails.
    """
    parser = argparse.ArgumentParser(prog="python -m docs.figures", description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"any of {', '.join(PARTS)}; default: all")
    names = parser.parse_args(argv).parts or list(PARTS)
    if unknown := [name for name in names if name not in PARTS]:
        parser.error(f"unknown: {', '.join(unknown)}; choose from {', '.join(PARTS)}")
    runs = json.loads(RUNS.read_text())
    print("\n".join(announcement(name, runs.get(name)) for name in names), flush=True)
    failed = [name for name in names if not _measure(name, runs, run or _run)]
    for name in failed:
        print(f"{name}: failed", file=sys.stderr)
    return int(bool(failed))


def announcement(name: str, last: dict[str, Any] | None) -> str:
    """Format a line that says how long a group of figures takes to regenerate, and on which commit it last ran."""
    took = f"{last['minutes']} min" if last else "duration not known yet"
    commit = f", last run on {last['commit']}" if last and last["commit"] else ""
    return f"{name:12} {took}{commit}: {PARTS[name].page or 'printed only'}"


def _measure(name: str, runs: dict[str, Any], run: Callable[[str], bool]) -> bool:
    began = time.monotonic()
    if not all(run(module) for module in PARTS[name].modules):
        return False
    runs[name] = {"minutes": max(1, round((time.monotonic() - began) / 60)), "commit": _commit()}
    RUNS.write_text(json.dumps(runs, indent=2) + "\n")
    return True


def _commit() -> str:
    """Return the current commit, or an empty string in a copy without git."""
    try:
        head = subprocess.run(["git", "rev-parse", "--short", "HEAD"], cwd=ROOT, check=True, capture_output=True)
    except OSError, subprocess.CalledProcessError:
        return ""
    return head.stdout.decode().strip()


def _run(module: str) -> bool:
    print(f"\n$ python -m {module}", flush=True)
    return subprocess.run([sys.executable, "-m", *module.split()], cwd=ROOT, check=False).returncode == 0


if __name__ == "__main__":
    sys.exit(main())
