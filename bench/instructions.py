"""Count the instructions that the worker executes per job, a figure that does not depend on the machine's load.

    python -m bench.instructions [--workload tiny] [--record]

A child process runs the worker's real pipeline on full batches under `valgrind`, with mock sockets and a mock Redis.
Valgrind emulates the processor, so the count is the same on all machines of one architecture. Counting starts after a
few warm-up batches, and excludes the interpreter's start and exit.

`--record` writes the figure to `instructions.json`. A test fails if a change costs 5 % more than that.
"""

import argparse
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from importlib.metadata import version
from pathlib import Path
from typing import Final

from bench.workloads import INLINE_IQ, WORKLOADS
from heimdall.inference.model.files import MODEL_NAME

BATCH: Final = 32
_BATCHES: Final = 4
_LIBRARIES: Final = ("numpy", "onnxruntime", "orjson", "pydantic", "scipy", "uvloop")
_TIMEOUT_S: Final = 900
_RECORDED: Final = Path(__file__).with_suffix(".json")


def unavailable() -> str | None:
    """Why instructions cannot be counted on this machine, or None if they can."""
    return None if shutil.which("valgrind") else "valgrind is not installed"


def environment() -> str:
    """Describe what the instruction count depends on: the CPU architecture, Python and the main libraries."""
    libraries = " ".join(f"{name}-{version(name)}" for name in _LIBRARIES)
    optimised = "optimised" if "--enable-optimizations" in (sysconfig.get_config_var("CONFIG_ARGS") or "") else "plain"
    return f"{os.uname().machine} python-{platform.python_version()}-{optimised} {libraries}"


def recorded(workload: str) -> int | None:
    """Return the instruction count recorded for this environment, or None if there is none."""
    figure: int | None = json.loads(_RECORDED.read_text("utf-8")).get(environment(), {}).get(workload)
    return figure


def _record(workload: str, figure: float) -> None:
    figures = json.loads(_RECORDED.read_text("utf-8")) if _RECORDED.exists() else {}
    figures.setdefault(environment(), {})[workload] = round(figure)
    _RECORDED.write_text(json.dumps(figures, indent=2) + "\n", "utf-8")


def per_job(workload: str) -> float:
    """Count instructions per job.

    Args:
        workload: one of `WORKLOADS`.

    Raises:
        RuntimeError: valgrind is missing, or the child process failed; the message contains its output.
    """
    if reason := unavailable():
        raise RuntimeError(reason)
    with tempfile.TemporaryDirectory() as folder:
        directory = Path(folder) / "model"
        directory.mkdir()
        shutil.copy(WORKLOADS[workload].model(Path(folder)), directory / MODEL_NAME)
        return _counted(workload, directory) / (_BATCHES * BATCH)


def _counted(workload: str, directory: Path) -> int:
    command = [sys.executable, "-m", "bench.instructions_child", workload, str(_BATCHES), str(directory)]
    fixed = {"CALLGRIND": "1", "PYTHONHASHSEED": "0", "PYTHONMALLOC": "pymalloc", "OPENBLAS_NUM_THREADS": "1"}
    tool = ["valgrind", "--tool=callgrind", "--instr-atstart=no", f"--callgrind-out-file={directory.parent}/out"]
    # The tracer of a test run that measures coverage would count as the worker's instructions.
    others = {name: value for name, value in os.environ.items() if not name.startswith("COVERAGE_")}
    run = subprocess.run(
        [*tool, *command], capture_output=True, text=True, check=False, env=others | fixed, timeout=_TIMEOUT_S
    )
    found = re.search(r"Collected : (\d+)", run.stderr)
    if run.returncode or found is None:
        raise RuntimeError(f"counting instructions failed: {run.stderr[-2000:]}")
    return int(found[1])


def main() -> None:
    """Run the command line."""
    parser = argparse.ArgumentParser(prog="python -m bench.instructions", description=__doc__.splitlines()[0])
    parser.add_argument("--workload", choices=INLINE_IQ, default="tiny")
    parser.add_argument("--record", action="store_true", help="write the figure to instructions.json, for the test")
    arguments = parser.parse_args()
    try:
        found = per_job(arguments.workload)
    except RuntimeError as error:
        sys.exit(f"bench.instructions: {error}")
    print(f"{arguments.workload}: {found:,.0f} instructions per job, in batches of {BATCH} ({environment()})")
    if arguments.record:
        _record(arguments.workload, found)


if __name__ == "__main__":
    main()
