"""`make swaps`: two workers under continuous load, while `heimdall ctl` promotes one version after another.

Ends with a line of figures. The exit code is 0 only if no job was lost, refused or answered with an error, and every
job was computed by the one version that its reply names.
"""

import argparse
import asyncio
import http.client
import json
import logging
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import numpy as np
import psutil

from bench.swaps.load import Body, Sent, running
from bench.swaps.versions import STEP_M, origin_of, write_shifted
from deploy.local.command import run_command
from heimdall.client.transport.control import open_fleet
from heimdall.numerics.geo.wgs84 import wgs84_to_enu
from heimdall.simulation.network import NETWORKS
from heimdall.simulation.scenes import fresh_scenes
from heimdall_apps.cli.commands.ctl.execution import promote
from heimdall_apps.cli.commands.ctl.order import Order
from heimdall_apps.cli.commands.ctl.registry_changes import Rollouts
from heimdall_apps.cli.commands.ctl.status import OrderStatus
from heimdall_apps.cli.commands.ctl.swap_figures import SwapFigures, p99_ratio
from heimdall_apps.stack.errors import LocalStackError
from heimdall_apps.stack.service import ServiceProcess
from heimdall_apps.stack.stack import Stack
from worker.config import Settings

MODEL: Final = Path("examples/models/torino.onnx")
NAME: Final = "heimdall"
WORKERS: Final = 2
SCENES: Final = 40
BODIES: Final = 8
RATE: Final = 100.0
WARM_UP_SWAPS: Final = 3
TIMEOUT_S: Final = 120.0
JITTER_S: Final = Settings.model_fields["reload_jitter_s"].default
"""Default upper limit of the random delay before a worker reloads its model, in seconds."""
AFTERMATH_S: Final = 1.0
"""Seconds after a model swap during which newly published jobs still count as affected by the swap."""
POLL_S: Final = 0.05
SHOWN: Final = 10
TAIL: Final = 6000
"""Number of characters to show from the end of each worker's log when a model swap fails."""
TOLERANCE_M: Final = STEP_M / 10


@dataclass
class Run:
    """The measurements of one model swap benchmark.

    Attributes:
        windows: start and end of each measured swap, `time.monotonic()`.
        sent: all jobs of the load.
        rss: resident memory of each worker in bytes, after the warm-up and at the end.
    """

    windows: list[tuple[float, float]] = field(default_factory=list)
    sent: list[Sent] = field(default_factory=list)
    rss: list[tuple[int, ...]] = field(default_factory=list)


def measure(swaps: int, rate: float = RATE, pause_s: float = 2.0) -> SwapFigures:
    """Start private servers and workers, and swap model versions under load.

    Args:
        swaps: number of measured swaps, which follow a few for warm-up.
        rate: jobs per second.
        pause_s: pause between two swaps, seconds; at least one.
    """
    logging.getLogger("mlflow").setLevel(logging.WARNING)
    bodies, run = _bodies(), Run()
    with ExitStack() as exits:
        stack = exits.enter_context(Stack.running())
        _register(stack, swaps + WARM_UP_SWAPS + 1)
        workers = [exits.enter_context(_worker(stack, number)) for number in range(WORKERS)]
        load = exits.enter_context(running(stack.broker.url, bodies, rate))
        try:
            asyncio.run(_swap_all(stack, workers, swaps, pause_s, run))
        except LocalStackError as error:
            tails = [f"--- {worker.http_url}\n{_log_tail(worker)}" for worker in workers]
            raise LocalStackError("\n".join([str(error), *tails])) from error
        run.sent = load.stop()
    return figures(run)


def _worker(stack: Stack, number: int) -> ServiceProcess:
    settings = {"HEIMDALL_INSTANCE": f"swaps-{number}", "HEIMDALL_CONTROL_USERS": "guest"}
    # Without the cache, so that every answer comes from the session that serves.
    settings |= {
        "HEIMDALL_CACHE_ENABLED": "false",
        "HEIMDALL_MODEL_NAME": NAME,
        "HEIMDALL_RELOAD_JITTER_S": str(JITTER_S),
    }
    return ServiceProcess([sys.executable, "-m", "worker"], stack.worker_env() | settings)


def _bodies() -> list[Body]:
    """Simulate several recordings, and return the smallest ones as job bodies.

    Small jobs are enough, because this benchmark does not measure throughput.
    """
    scenes = sorted(fresh_scenes(NETWORKS["torino"], SCENES, seed=7, datatype="ci8"), key=lambda scene: len(scene.body))
    return [Body(json.dumps(scene.metadata), scene.body) for scene in scenes[:BODIES]]


def _register(stack: Stack, count: int) -> None:
    """Register model versions 1 to `count`, and make version 1 the production version."""
    print(f"registering {count} versions …", flush=True)
    registry = Rollouts(stack.tracking_uri, NAME)
    with tempfile.TemporaryDirectory() as directory:
        for number in range(1, count + 1):
            model = write_shifted(MODEL, Path(directory, "model.onnx"), number)
            registry.register(model, alias="production" if number == 1 else "candidate")


async def _swap_all(stack: Stack, workers: Sequence[ServiceProcess], swaps: int, pause_s: float, run: Run) -> None:
    rollouts = Rollouts(stack.tracking_uri, NAME)
    await asyncio.sleep(pause_s)
    for number in range(WARM_UP_SWAPS + swaps):
        if number == WARM_UP_SWAPS:
            run.rss.append(_rss(workers))
        window = await _swap(stack, rollouts, workers, str(number + 2))
        if number >= WARM_UP_SWAPS:
            run.windows.append(window)
        await asyncio.sleep(max(pause_s, 1.0))
        print(f"swap {number - WARM_UP_SWAPS + 1:3}: {_mib(_rss(workers))}, {window[1] - window[0]:.1f} s", flush=True)
    run.rss.append(_rss(workers))


async def _swap(
    stack: Stack, rollouts: Rollouts, workers: Sequence[ServiceProcess], version: str
) -> tuple[float, float]:
    """Promote a model version as an operator would, and return the swap's start and end times."""
    order = Order(f"promote {version}", "reload", NAME, promotion=rollouts.promotion(version))
    async with open_fleet(stack.broker.url) as fleet:
        began = time.monotonic()
        status: OrderStatus = await promote(fleet, order, TIMEOUT_S)
    if status.refused or status.complaints or not await _all_serve(workers, version):
        raise LocalStackError(f"the fleet does not agree: {json.dumps(status.document(), indent=1)}")
    await asyncio.sleep(AFTERMATH_S)
    return began, time.monotonic()


async def _all_serve(workers: Sequence[ServiceProcess], version: str) -> bool:
    """Wait until all workers serve a model version, and return False on timeout.

    This includes workers that were too busy to reply to the promotion command.
    """
    ends = time.monotonic() + TIMEOUT_S
    while time.monotonic() < ends:
        if all(await asyncio.gather(*(asyncio.to_thread(_serves, worker, version) for worker in workers))):
            return True
        await asyncio.sleep(POLL_S)
    return False


def _serves(worker: ServiceProcess, version: str) -> bool:
    connection = http.client.HTTPConnection(urlsplit(worker.http_url).netloc, timeout=TIMEOUT_S)
    with closing(connection):
        connection.request("GET", "/model/versions")
        return [served["version"] for served in json.loads(connection.getresponse().read())] == [version]


def figures(run: Run) -> SwapFigures:
    """Summarise a model swap benchmark: its latencies, lost and failed jobs, and memory growth."""
    during, outside = split(run.sent, run.windows)
    for name, latencies in (("outside", outside), ("during", during)):
        p50, p99 = np.percentile(latencies, (50, 99)) * 1000
        print(f"latency {name} swaps: p50 {p50:.1f} ms, p99 {p99:.1f} ms", flush=True)
    failed = [job for job in run.sent if any(answer["code"] for answer in job.answers)]
    puzzling = mixed(run.sent, origin_of(MODEL))
    for job in [*failed, *puzzling][:SHOWN]:
        print(f"not as it should be: {job.answers}", file=sys.stderr)
    growth = [end / start - 1.0 for start, end in zip(run.rss[0], run.rss[-1], strict=True)]
    return SwapFigures(
        swaps=len(run.windows),
        jobs=len(run.sent),
        lost=sum(not job.answers and not job.refused for job in run.sent),
        refused=sum(job.refused for job in run.sent),
        errors=len(failed),
        mixed=len(puzzling),
        p99_ratio=p99_ratio(during, outside),
        rss_growth=max(growth),
    )


def split(sent: Sequence[Sent], windows: Sequence[tuple[float, float]]) -> tuple[list[float], list[float]]:
    """Split the job latencies into two groups: jobs published during a model swap, and all other jobs.

    Jobs from the warm-up are excluded.
    """
    during: list[float] = []
    outside: list[float] = []
    for job in sent:
        if job.latency_s is None or job.at < windows[0][0] - 1.0:
            continue
        inside = any(begin <= job.at <= end for begin, end in windows)
        (during if inside else outside).append(job.latency_s)
    return during, outside


def mixed(sent: Sequence[Sent], origin: tuple[float, float]) -> list[Sent]:
    """Find the jobs that were answered by two model versions, or whose position does not match the reported version.

    A redelivered job may be answered twice, but only by the same version with the same position.
    """
    base: dict[int, tuple[float, float]] = {}
    found = []
    for job in sent:
        answers = [answer for answer in job.answers if not answer["code"]]
        places = [_unshifted(answer, origin) for answer in answers]
        first = base.setdefault(job.body, places[0]) if places else None
        alike = all(first is not None and _near(first, place) for place in places)
        if not alike or len({answer["model_version"] for answer in answers}) > 1:
            found.append(job)
    return found


def _unshifted(answer: dict[str, Any], origin: tuple[float, float]) -> tuple[float, float]:
    """Remove the version-specific offset from a reply's position.

    Each test model version shifts its positions east by a different distance. The result is NaN if the fields of the
    reply name different versions.
    """
    if answer["model_version"] != answer["model"]["version"]:
        return float("nan"), float("nan")
    position = answer["position"]
    east, north = wgs84_to_enu(*origin, position["latitude"], position["longitude"])[:2]
    return float(east) - int(answer["model_version"]) * STEP_M, float(north)


def _near(position: tuple[float, float], other: tuple[float, float]) -> bool:
    return abs(position[0] - other[0]) < TOLERANCE_M and abs(position[1] - other[1]) < TOLERANCE_M


def _rss(workers: Sequence[ServiceProcess]) -> tuple[int, ...]:
    """Resident memory of each worker in bytes."""
    return tuple(psutil.Process(worker.pid).memory_info().rss for worker in workers)


def _log_tail(worker: ServiceProcess) -> str:
    """Return the end of a worker's log, omitting the per-job events."""
    lines = [line for line in worker.log_text().splitlines() if '"job_id"' not in line]
    return "\n".join(lines)[-TAIL:]


def _mib(sizes: Sequence[int]) -> str:
    return " and ".join(f"{size / 2**20:.1f}" for size in sizes) + " MiB"


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command line."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--swaps", type=int, default=50)
    parser.add_argument("--rate", type=float, default=RATE, help="jobs per second")
    arguments = parser.parse_args(argv)
    return run_command(lambda: _report(arguments.swaps, arguments.rate))


def _report(swaps: int, rate: float) -> int:
    found = measure(swaps, rate)
    print(found.line())
    return 0 if found.clean else 1
