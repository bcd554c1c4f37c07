"""Measure the time and memory used by a complete `heimdall locate --local` process."""

import json
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

# A process starts with its parent's peak memory, so a small one starts the command, and reports on it.
_PARENT: Final = """
import json, os, subprocess, sys, time
began = time.monotonic()
with open(sys.argv[1], "wb") as output:
    process = subprocess.Popen(sys.argv[2:], stdout=output)
    _, status, usage = os.wait4(process.pid, 0)
print(json.dumps([status, usage.ru_utime + usage.ru_stime, time.monotonic() - began, usage.ru_maxrss / 1024]))
"""


class Cost(NamedTuple):
    """Processor time, elapsed time and peak memory."""

    cpu_s: float
    wall_s: float
    memory_mib: float


def locate(arguments: Sequence[str | Path], output: Path) -> Cost:
    """Run `heimdall locate --local` with its output redirected to a file, and return its resource usage."""
    command = [sys.executable, "-m", "heimdall_apps.cli", "locate", "--local", *map(str, arguments)]
    ran = subprocess.run([sys.executable, "-c", _PARENT, output, *command], capture_output=True, text=True, check=True)
    status, *cost = json.loads(ran.stdout)
    if status:
        sys.exit(f"failed: {' '.join(command)}\n{ran.stderr[-2000:]}")
    return Cost(*cost)


def positions(output: Path) -> list[tuple[float, float]]:
    """Read the latitude and longitude from each line of `heimdall locate --json` output."""
    with output.open() as lines:
        return [
            (position["latitude"], position["longitude"])
            for position in (json.loads(line)["position"] for line in lines)
        ]
