"""`python -m bench.growth`: print each feature's CPU time at a usual size, and its growth at ten times that size.

A growth of about 10 is proportional. Each feature runs in a process of its own, after a first use that is not timed.
Loading the model does not count. The features `queue-…` and `gateway-…` run only if they are named. They give the
elapsed time, and need the variables that `heimdall up` prints.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

import numpy as np

from bench.growth.features import FEATURES, LOCAL, Feature
from bench.report import estimate, markdown

_TIMES: Final = 10
_CHILD: Final = """
import json, os, re, sys, time
from pathlib import Path
import heimdall
from heimdall_apps.cli.main import app

def command(arguments):
    if app(arguments, standalone_mode=False) not in (None, 0, 1):  # With 1, some job has an error.
        sys.exit(f"failed: heimdall {' '.join(arguments)}")

def upload(query, files):
    import httpx
    url, token = sys.argv[3], os.environ["HEIMDALL_GATEWAY_TOKEN"]
    parts = [("file", (file.name, file.read_bytes())) for file in map(Path, files)]
    headers = {"Authorization": f"Bearer {token}"}
    response = httpx.post(f"{url.rstrip('/')}/predict?{query}", files=parts, headers=headers, timeout=60)
    if response.is_error:
        sys.exit(response.text)

clock, took_s = getattr(time, sys.argv[2]), []
for code in sys.argv[4:]:
    began = clock()
    exec(code)
    took_s.append(clock() - began)
with open("/proc/self/status") as status, open(sys.argv[1], "w") as report:
    json.dump([*took_s[1:], int(re.search(r"VmHWM:\\s*(\\d+)", status.read())[1]) / 1024], report)
"""
"""It uses only what every release has, so that another checkout can run it."""


class Costs(NamedTuple):
    """The time at the usual and at the large size, and the peak memory."""

    usual_s: float
    large_s: float
    memory_mib: float


def measure(python: str, feature: Feature, uses: Sequence[str], folder: Path, gateway_url: str) -> Costs:
    """Run a feature's usual use twice and its large one once, in a new process with one BLAS thread."""
    report, environment = folder / "costs.json", os.environ | {"OPENBLAS_NUM_THREADS": "1"}
    command = [python, "-c", _CHILD, str(report), feature.clock, gateway_url, uses[0], feature.start_up, *uses]
    ran = subprocess.run(
        command, cwd=folder, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True, check=False
    )
    if ran.returncode:
        sys.exit(ran.stderr[-2000:])
    start_s, usual_s, large_s, memory_mib = json.loads(report.read_text())
    return Costs(usual_s - start_s, large_s - start_s, memory_mib)


def row(feature: Feature, rounds: int, other: Path | None, gateway_url: str) -> list[str]:
    """Time a feature, in turns with another checkout if one is given, and return the cells of its row."""
    pythons = [sys.executable, *([str(other.absolute() / ".venv/bin/python")] if other else [])]
    with tempfile.TemporaryDirectory() as folder:
        uses = [feature.use(Path(tempfile.mkdtemp(dir=folder)), times * feature.usual) for times in (1, _TIMES)]
        turns = [
            [measure(python, feature, uses, Path(folder), gateway_url) for python in pythons] for _ in range(rounds)
        ]
    usual_s, large_s, memory_mib = np.median([turn[0] for turn in turns], axis=0)
    cells = [f"{feature.usual:,} {feature.unit}", f"{usual_s:.2f}", f"{large_s / usual_s:.1f}", f"{memory_mib:.0f}"]
    if other:
        ours_s, theirs_s = ([costs.large_s for costs in side] for side in zip(*turns, strict=True))
        cells += [str(estimate(ours_s, theirs_s)), f"{turns[0][1].memory_mib:.0f}"]
    return cells


def main(argv: Sequence[str] | None = None) -> None:
    """Print the table, a row at a time."""
    parser = argparse.ArgumentParser(prog="python -m bench.growth", description=__doc__)
    parser.add_argument("--features", nargs="+", choices=FEATURES, default=list(LOCAL))
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--against", type=Path, metavar="CHECKOUT", help="compare with a checkout that has a .venv")
    parser.add_argument("--gateway-url", default="", metavar="URL", help="the gateway for `gateway-files`")
    options = parser.parse_args(argv)
    if "gateway-files" in options.features and not options.gateway_url:
        parser.error("gateway-files needs --gateway-url")
    compared = ["large: time over the other's", "the other's MiB"] if options.against else []
    print(markdown([["feature", "usual size", "time, s", "growth", "MiB", *compared]]), end="")
    for name in options.features:
        cells = row(FEATURES[name], options.rounds, options.against, options.gateway_url)
        print("|", " | ".join([name, *cells]), "|", flush=True)


if __name__ == "__main__":
    main()
