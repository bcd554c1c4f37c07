"""Break down the CPU time of a worker's start-up, with the model already cached on disk.

    python -m bench.start [--repeats 5] [--python PATH]

`--python` selects the worker's interpreter, for example from an environment that has only requirements/worker.lock
installed. The time includes the child processes that query the registry and validate a new model version.
"""

import argparse
import os
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

import psutil

from bench.models import build
from bench.recipe import RawJob
from bench.workloads import WORKLOADS
from heimdall_apps.stack.broker import rabbitmq
from heimdall_apps.stack.service import ServiceProcess
from heimdall_apps.stack.store import redis
from worker.rollout.registry.client import Registry

IMPORT: Final = "import worker.__main__"
LOAD: Final = """
import sys, time
from pathlib import Path
from heimdall.inference.model.files import MODEL_NAME, file_digest
from worker.rollout.load.loading import LoadOptions, load_version
from worker.rollout.plan import VersionRecord
directory = Path(sys.argv[1])
record = VersionRecord("heimdall", "1", "production", file_digest(directory / MODEL_NAME), "", None, 0)
began = time.process_time()
load_version(directory, record, LoadOptions(32))
print(time.process_time() - began)
"""
CHILDREN: Final = {
    "import of a proof's child": "import worker.rollout.load.proof",
    "import of MLflow, in the child that asks": "import mlflow.artifacts, mlflow.tracking",
}


@dataclass(frozen=True, slots=True)
class Start:
    """The time that one worker start took, up to the point of readiness.

    Attributes:
        cpu_s: CPU time of the worker and its children.
        children_s: CPU time of the children alone.
        wall_s: duration.
    """

    cpu_s: float
    children_s: float
    wall_s: float


def imported_s(python: str, statement: str) -> float:
    """Return the CPU seconds that a fresh Python interpreter needs to run a statement."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run([python, "-c", statement], check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return (after.ru_utime + after.ru_stime) - (before.ru_utime + before.ru_stime)


def loaded_s(python: str, directory: Path) -> float:
    """Return the CPU seconds needed to load and warm up a cached model version, excluding imports."""
    return float(
        subprocess.run([python, "-c", LOAD, str(directory)], check=True, capture_output=True, text=True).stdout
    )


def started(python: str, environment: dict[str, str]) -> Start:
    """Start a worker, and stop it when it is ready."""
    began = time.monotonic()
    with ServiceProcess([python, "-m", "worker"], environment) as worker:
        wall_s, process = time.monotonic() - began, psutil.Process(worker.pid)
        times = process.cpu_times()
        alive = sum(sum(child.cpu_times()[:2]) for child in process.children(recursive=True))
    children_s = float(times.children_user + times.children_system + alive)
    return Start(float(times.user + times.system) + children_s, children_s, wall_s)


def forget_registry(state: Path) -> None:
    """Invalidate the on-disk cache of the model registry, so that the next worker must query it at start-up."""
    os.utime(state / "heimdall" / "rollout.json", (0.0, 0.0))
    (state / "heimdall" / "registry.json").unlink()


def show(part: str, seconds: float) -> None:
    """Print the breakdown."""
    print(f"| {part:48} | {seconds:5.2f} |")


def measure(python: str, repeats: int, environment: dict[str, str]) -> None:
    """Time one worker start without a cached model and several with one, breaking the latter down by phase."""

    def median(value: Callable[[], float]) -> float:
        return statistics.median(value() for _ in range(repeats))

    state = Path(environment["HEIMDALL_STATE_DIR"])
    first = started(python, environment)
    starts = [started(python, environment) for _ in range(repeats)]
    total = statistics.median(start.cpu_s for start in starts)
    children = statistics.median(start.children_s for start in starts)
    asking = []
    for _ in range(repeats):
        forget_registry(state)
        asking.append(started(python, environment))
    (kept,) = state.glob("heimdall/sha256-*")
    imports, load = median(partial(imported_s, python, IMPORT)), median(partial(loaded_s, python, kept))
    show("import of the worker", imports)
    show("load and warm-up of the kept model", load)
    show("children before ready", children)
    show("connect, HTTP, collection: the rest", total - imports - load - children)
    show("**start with a kept model, to ready**", total)
    for name, statement in CHILDREN.items():
        show(name, median(partial(imported_s, python, statement)))
    show("start that asks the registry first", statistics.median(start.cpu_s for start in asking))
    show("first start: registry asked, download, proof", first.cpu_s)
    wall = statistics.median(start.wall_s for start in starts)
    print(f"wall: {wall:.2f} s with a kept model, {first.wall_s:.2f} s without; medians of {repeats}")


def main() -> None:
    """Run the command line."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--repeats", type=int, default=5)
    parser.add_argument("--python", default=sys.executable)
    arguments = parser.parse_args()
    tiny = WORKLOADS["tiny"]
    with tempfile.TemporaryDirectory() as directory, rabbitmq() as broker, redis() as store:
        model = build(tiny.plan, Path(directory), RawJob("golden", tiny.sigmf(), tiny.make_bodies(1)[0]))
        uri = f"sqlite:///{directory}/mlflow.db"
        Registry(uri, "heimdall").register(model, alias="production")
        environment = {
            "HEIMDALL_AMQP_URL": broker.url,
            "HEIMDALL_REDIS_URL": store.url,
            "HEIMDALL_MLFLOW_TRACKING_URI": uri,
            "HEIMDALL_STATE_DIR": str(Path(directory, "state")),
        }
        measure(arguments.python, arguments.repeats, environment)


if __name__ == "__main__":
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")
    main()
