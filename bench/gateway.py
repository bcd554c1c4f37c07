"""Measure what the gateway costs over the client, and its latency for a thousand simultaneous requests.

    python -m bench.gateway [--turns 5] [--jobs 1000] [--workload tiny]

The same jobs are sent to the same worker, in turns, with `HeimdallClient.ask` in this process and through a gateway in
another process. Processor time is measured per process. The load comes from a minimal HTTP client, so the latency is
the gateway's.
"""

import argparse
import asyncio
import sys
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from statistics import median, quantiles
from typing import Final
from urllib.parse import urlsplit

import uvloop

from bench.machine import describe
from bench.place import place
from bench.processes import cpu_s
from bench.tables import Sheet
from bench.workloads import WORKLOADS, Workload
from deploy.local.command import run_command
from heimdall.amqp.job_message import make_raw_job
from heimdall.client import HeimdallClient
from heimdall.wire.job import SIGMF_CONTENT_TYPE
from worker.stack import ServiceProcess

AT_ONCE: Final = 1_000
"""Number of requests in a burst, each on its own connection."""
UNDER_LOAD: Final = 64
"""Number of concurrent jobs while CPU time is measured."""
LONE_JOBS: Final = 200
TIMEOUT_S: Final = 60.0
_US: Final = 1e6
_MS: Final = 1e3
_BOUNDARY: Final = "heimdall-bench-boundary"

Ask = Callable[[int], Awaitable[bool]]
"""Sends the job with this number. Returns whether the answer has a position."""


class Jobs:
    """Numbered recordings, all different, so that no cache has them.

    Args:
        workload: workload whose recordings are used.
    """

    def __init__(self, workload: Workload) -> None:
        self._workload, self.sigmf, self._body = workload, workload.sigmf(), workload.make_bodies(1)[0]

    def dataset(self, number: int) -> bytes:
        """The dataset of one job."""
        return self._workload.marked(self._body, number)

    def request(self, number: int) -> bytes:
        """The same job as an HTTP request to a gateway."""
        part = f'--{_BOUNDARY}\r\nContent-Disposition: form-data; name="%s"; filename="x"\r\n\r\n'
        metadata = (part % "metadata" + self.sigmf + "\r\n" + part % "dataset").encode()
        body = metadata + self.dataset(number) + f"\r\n--{_BOUNDARY}--\r\n".encode()
        return (
            "POST /api/v1/inference/predict HTTP/1.1\r\nHost: localhost\r\n"
            f"Content-Type: multipart/form-data; boundary={_BOUNDARY}\r\nContent-Length: {len(body)}\r\n\r\n"
        ).encode() + body


class Browser:
    """Keep-alive connections to a gateway, one per concurrent request."""

    def __init__(self, url: str, jobs: Jobs) -> None:
        self._address, self._jobs = urlsplit(url), jobs
        self._free: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []

    async def connect(self, count: int) -> None:
        """Open connections until this many are idle."""
        while len(self._free) < count:
            self._free.append(await asyncio.open_connection(self._address.hostname, self._address.port))

    async def ask(self, number: int) -> bool:
        """Send a job; see `Ask`."""
        await self.connect(1)
        reader, writer = line = self._free.pop()
        writer.write(self._jobs.request(number))
        try:
            head = (await reader.readuntil(b"\r\n\r\n")).lower()
        except (asyncio.IncompleteReadError, ConnectionError):  # The idle connection was closed; retry like a browser.
            writer.close()
            return await self.ask(number)
        await reader.readexactly(int(head.partition(b"content-length:")[2].partition(b"\r\n")[0]))
        self._free.append(line)
        return head.startswith(b"http/1.1 200")

    def close(self) -> None:
        """Close all connections."""
        for _, writer in self._free:
            writer.close()


@dataclass(frozen=True, slots=True)
class Transport:
    """One way to send jobs, with its measurements.

    Attributes:
        ask: sends a job.
        clock: total CPU time of the process that sends it, seconds.
        cpu_us: CPU time per job under load, for each turn.
        lone_ms: latency of each lone job.
    """

    ask: Ask
    clock: Callable[[], float]
    cpu_us: list[float] = field(default_factory=list)
    lone_ms: list[float] = field(default_factory=list)


async def compare(transports: Sequence[Transport], numbers: Iterator[int], turns: int, count: int) -> None:
    """Measure all transports in turns, so that other load on the machine affects them equally.

    Args:
        transports: receive the measurements.
        numbers: numbers of jobs that were not sent yet.
        turns: number of turns of each transport.
        count: number of jobs per turn under load.
    """
    for transport in transports:
        await send_jobs(transport.ask, numbers, count, UNDER_LOAD)
    for _ in range(turns):
        for transport in transports:
            before = transport.clock()
            await send_jobs(transport.ask, numbers, count, UNDER_LOAD)
            transport.cpu_us.append(_US * (transport.clock() - before) / count)
    for _ in range(turns * LONE_JOBS):
        for transport in transports:
            transport.lone_ms.extend(_MS * one for one in await send_jobs(transport.ask, numbers, 1, 1))


async def send_jobs(ask: Ask, numbers: Iterator[int], count: int, at_once: int) -> list[float]:
    """Send jobs with limited concurrency. Returns the latencies in seconds of those that returned a position."""
    places = asyncio.Semaphore(at_once)
    seconds: list[float] = []

    async def one(number: int) -> None:
        async with places:
            began = time.perf_counter()
            if await ask(number):
                seconds.append(time.perf_counter() - began)

    async with asyncio.timeout(TIMEOUT_S), asyncio.TaskGroup() as group:
        for _ in range(count):
            group.create_task(one(next(numbers)))
    return seconds


async def measure(url: str, gateway: ServiceProcess, jobs: Jobs, turns: int, count: int) -> list[Sheet]:
    """Measure everything. Returns the tables."""
    numbers = iter(range(1 << 26))
    browser = Browser(gateway.http_url, jobs)
    async with HeimdallClient(url) as client:

        async def directly(number: int) -> bool:
            job = make_raw_job(jobs.dataset(number), SIGMF_CONTENT_TYPE, user_id=client.user, sigmf=jobs.sigmf)
            return b'"position"' in (await client.ask(job, timeout=TIMEOUT_S)).body

        transports = {
            "client": Transport(directly, time.process_time),
            "gateway": Transport(browser.ask, lambda: cpu_s(gateway.pid)),
        }
        await compare(list(transports.values()), numbers, turns, count)
    await browser.connect(AT_ONCE)
    bursts = [await send_jobs(browser.ask, numbers, AT_ONCE, AT_ONCE) for _ in range(turns)]
    browser.close()
    return [costs(transports), burst(bursts)]


def costs(transports: Mapping[str, Transport]) -> Sheet:
    """Table of the cost of each transport, and of the gateway's overhead."""
    figures = {name: (median(transport.lone_ms), median(transport.cpu_us)) for name, transport in transports.items()}
    added = [gateway - client for client, gateway in zip(*figures.values(), strict=True)]
    rows = [[name, f"{ms:.2f}", f"{cpu:.0f}"] for name, (ms, cpu) in [*figures.items(), ("gateway over client", added)]]
    note = f"Lone jobs in turns; processor time of the process that asks, with {UNDER_LOAD} jobs under way."
    return Sheet("The gateway over the client", ["Through", "lone job p50, ms", "CPU per job, µs"], rows, note)


def burst(bursts: Sequence[Sequence[float]]) -> Sheet:
    """Table of the latencies of simultaneous requests."""
    rows = [
        [str(turn), f"{100 * len(seconds) / AT_ONCE:.1f} %", *(f"{at:.2f}" for at in _percentiles(seconds))]
        for turn, seconds in enumerate(bursts, start=1)
    ]
    return Sheet(f"{AT_ONCE:,} requests at once", ["Turn", "success", "p50, s", "p95, s", "last, s"], rows)


def _percentiles(seconds: Sequence[float]) -> tuple[float, float, float]:
    cuts = quantiles(seconds, n=20)
    return cuts[9], cuts[18], max(seconds)


@contextmanager
def serving(workload: Workload) -> Iterator[tuple[str, ServiceProcess]]:
    """Run broker, Redis, a worker and a gateway. Provides the broker's URL, and the gateway."""
    with place() as here, ExitStack() as running:
        here.model(workload)
        worker = {**here.stack.worker_env(), "HEIMDALL_MODEL_NAME": workload.name}
        running.enter_context(ServiceProcess([sys.executable, "-m", "worker"], worker))
        servers = {name: worker[name] for name in ("HEIMDALL_AMQP_URL", "HEIMDALL_REDIS_URL")}
        command = [sys.executable, "-m", "heimdall.cli", "gateway"]
        port = "HEIMDALL_GATEWAY_PORT"
        yield here.amqp_url, running.enter_context(ServiceProcess(command, servers, port_variable=port, name="gateway"))


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command line."""
    parser = argparse.ArgumentParser(prog="python -m bench.gateway", description=__doc__)
    parser.add_argument("--turns", type=int, default=5, help="number of turns per client")
    parser.add_argument("--jobs", type=int, default=1_000, help="number of jobs per turn under load")
    parser.add_argument("--workload", choices=list(WORKLOADS), default="tiny")
    return run_command(lambda: _run(parser.parse_args(argv)))


def _run(arguments: argparse.Namespace) -> int:
    workload = WORKLOADS[arguments.workload]
    machine = describe()
    with serving(workload) as (url, gateway):
        sheets = uvloop.run(measure(url, gateway, Jobs(workload), arguments.turns, arguments.jobs))
    print("\n".join(sheet.markdown() for sheet in sheets))
    print(f"{machine['processor']}, {machine['cores']} cores, load average before it {machine['load_before']:.1f}.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
