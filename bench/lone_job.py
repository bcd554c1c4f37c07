"""Show where the time of a lone job goes: `python -m bench.lone_job [--workload tiny] [--jobs 300]`.

The worker states the duration of most steps in each result, and of storing and replying in its metrics. The rest is
spent between the client and the worker: in the client, in RabbitMQ, and on the way.
"""

import argparse
import asyncio
import sys
import time
import urllib.request
from collections.abc import Mapping, Sequence
from statistics import median
from typing import Any, Final

import numpy as np
import orjson
import uvloop
from prometheus_client.parser import text_string_to_metric_families

from bench.latency import LONE_PAUSES_S, LONE_TIMEOUT_S
from bench.machine import describe
from bench.place import place
from bench.tables import Sheet
from bench.workloads import WORKLOADS, Workload
from deploy.local.command import run_command
from heimdall.amqp.job_message import make_raw_job
from heimdall.client import HeimdallClient
from heimdall.wire.job import SIGMF_CONTENT_TYPE
from worker.stack import ServiceProcess

_WARM_UP: Final = 50
_SEED: Final = 5
_MS: Final = 1e3
_STEPS: Final = {
    "queue": "wait for a batch",
    "decode": "decode the recording",
    "features": "compute features",
    "inference": "run the model",
    "geometry": "ellipses and GeoJSON",
}


async def ask(url: str, workload: Workload, count: int) -> list[tuple[float, Mapping[str, float]]]:
    """Send jobs one at a time, with pauses. Returns the latency of each in ms, and the timings in its result."""
    rng, body = np.random.default_rng(_SEED), workload.make_bodies(1)[0]
    found = []
    async with HeimdallClient(url) as client:
        for number in range(count):
            await asyncio.sleep(rng.uniform(*LONE_PAUSES_S))
            dataset = workload.marked(body, number)
            job = make_raw_job(dataset, SIGMF_CONTENT_TYPE, user_id=client.user, sigmf=workload.sigmf(number))
            began = time.perf_counter()
            reply = await client.ask(job, timeout=LONE_TIMEOUT_S)
            latency_ms = _MS * (time.perf_counter() - began)
            found.append((latency_ms, orjson.loads(reply.body)["timings_ms"]))
    return found


def stored_ms(http_url: str) -> tuple[float, float]:
    """Total time that the worker spent storing outcomes, in ms, and the number of times."""
    with urllib.request.urlopen(f"{http_url}/metrics") as page:  # noqa: S310 - always http
        families = text_string_to_metric_families(page.read().decode())
    samples = [sample for family in families for sample in family.samples if sample.labels.get("stage") == "store"]
    values = {sample.name.rpartition("_")[2]: sample.value for sample in samples}
    return _MS * values["sum"], values["count"]


def waterfall(jobs: Sequence[tuple[float, Mapping[str, float]]], store_ms: float) -> Sheet:
    """Table of the steps in their order, with the median duration of each."""
    latency_ms = median(latency for latency, _ in jobs)
    steps = {title: median(timings[name] for _, timings in jobs) for name, title in _STEPS.items()}
    other_ms = median(timings["total"] - sum(timings[name] for name in _STEPS) for _, timings in jobs)
    worker_ms = sum(steps.values()) + other_ms + store_ms
    shown = {
        "client, RabbitMQ, and the way to the worker and back": latency_ms - worker_ms,
        "read metadata, look for a stored outcome": other_ms,
        **steps,
        "store the outcome": store_ms,
        "**from publish to reply**": latency_ms,
    }
    return Sheet("A lone job", ["Step", "ms"], [[title, f"{ms:.2f}"] for title, ms in shown.items()])


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command line."""
    parser = argparse.ArgumentParser(prog="python -m bench.lone_job", description=__doc__)
    parser.add_argument("--workload", choices=list(WORKLOADS), default="tiny")
    parser.add_argument("--jobs", type=int, default=300)
    return run_command(lambda: _run(parser.parse_args(argv)))


def _run(arguments: argparse.Namespace) -> int:
    workload, machine = WORKLOADS[arguments.workload], describe()
    with place() as here:
        here.model(workload)
        settings: dict[str, Any] = {**here.stack.worker_env(), "HEIMDALL_MODEL_NAME": workload.name}
        with ServiceProcess([sys.executable, "-m", "worker"], settings) as worker:
            uvloop.run(ask(here.amqp_url, workload, _WARM_UP))
            before_ms, before = stored_ms(worker.http_url)
            jobs = uvloop.run(ask(here.amqp_url, workload, arguments.jobs))
            after_ms, after = stored_ms(worker.http_url)
    print(waterfall(jobs, (after_ms - before_ms) / (after - before)).markdown())
    print(f"{machine['processor']}, {machine['cores']} cores, load average before it {machine['load_before']:.1f}.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
