"""A program that uses a deployment in every way at once, and writes a JSON line for each call and event.

Usage: `python -m tests.chaos.callers DIRECTORY GATEWAY_URL`, with HEIMDALL_AMQP_URL set. It stops sending when the file
`stop` appears in the directory, and exits when its calls have ended.
"""

import asyncio
import json
import os
import sys
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from itertools import count
from pathlib import Path
from typing import Final, TextIO

import aiohttp

import heimdall
from heimdall_apps.cli.console.messages import silence_amqp
from tests.support.models import SAMPLE_RATE, metadata, tone

TIMEOUT_S: Final = 60.0
WAITING: Final = ("async", "blocking", "gateway")
"""The kinds of call that wait for an answer."""
PUBLISH, EVENT = "publish", "event"
_INTERVAL_S: Final = 0.6
"""Seconds between two calls of each of the four kinds, which makes 20 jobs per second on three hosts."""
_CONNECT_AGAIN_S: Final = 1.0


def capture(seed: int) -> heimdall.Capture:
    """Return a capture that the test model accepts."""
    receivers = [heimdall.receiver("a", latitude=45, longitude=7.5)]
    return heimdall.Capture(samples=tone(seed), sample_rate=SAMPLE_RATE, receivers=receivers)


def note(record: TextIO, kind: str, job: str, began: float, error: str | None = None) -> None:
    """Write one line. The monotonic clock is the same in all namespaces."""
    line = {"kind": kind, "job": job, "began": began, "ended": time.monotonic(), "error": error}
    print(json.dumps(line), file=record, flush=True)


async def follow(url: str, record: TextIO) -> None:
    """Record every event."""
    async for event in heimdall.follow(url, connect_timeout=600):
        note(record, EVENT, event.data.job_id or "", time.monotonic())


async def timed(record: TextIO, kind: str, job: str, call: Awaitable[object]) -> None:
    """Record how a call ends."""
    began = time.monotonic()
    try:
        await call
    except Exception as error:
        note(record, kind, job, began, f"{type(error).__name__}: {error}")
    else:
        note(record, kind, job, began)


async def post(http: aiohttp.ClientSession, gateway: str, job: str, seed: int) -> None:
    """Locate a capture through the gateway."""
    form = aiohttp.FormData()
    form.add_field("metadata", json.dumps(metadata()).encode(), filename="metadata")
    form.add_field("dataset", tone(seed), filename="dataset")
    async with http.post(f"{gateway}/predict", data=form, headers={"Idempotency-Key": job}) as answer:
        if not answer.ok:
            raise RuntimeError(f"{answer.status} {await answer.text()}")
        await answer.read()


async def wait_for_deployment(url: str, http: aiohttp.ClientSession, gateway: str) -> None:
    """Wait until a job is answered, as a program does whose machine has just started."""
    for attempt in count():
        try:
            async with heimdall.HeimdallClient(url) as client:
                await client.locate(capture(0))
            await post(http, gateway, f"first-{os.getpid()}-{attempt}", 0)
        except heimdall.HeimdallError, aiohttp.ClientError, RuntimeError:
            await asyncio.sleep(_CONNECT_AGAIN_S)
        else:
            break


async def main(directory: Path, gateway: str) -> None:
    """Call until the file `stop` exists."""
    silence_amqp()
    url, loop = os.environ["HEIMDALL_AMQP_URL"], asyncio.get_running_loop()
    async with AsyncExitStack() as exits:
        record = exits.enter_context((directory / f"calls-{os.getpid()}.jsonl").open("w"))
        threads = exits.enter_context(ThreadPoolExecutor(round(2 * TIMEOUT_S / _INTERVAL_S)))
        connector = aiohttp.TCPConnector(limit=0)
        http = await exits.enter_async_context(aiohttp.ClientSession(connector=connector))
        await wait_for_deployment(url, http, gateway)
        client = await exits.enter_async_context(heimdall.HeimdallClient(url))
        blocking = exits.enter_context(heimdall.BlockingClient(url))
        calls: dict[str, Callable[[str, int], Awaitable[object]]] = {
            "async": lambda job, seed: client.locate(capture(seed), job_id=job, timeout=TIMEOUT_S),
            "blocking": lambda job, seed: loop.run_in_executor(
                threads, lambda: blocking.locate(capture(seed), job_id=job, timeout=TIMEOUT_S)
            ),
            "gateway": lambda job, seed: post(http, gateway, job, seed),
            PUBLISH: lambda job, seed: client.publish(capture(seed), job_id=job, patience_s=TIMEOUT_S),
        }
        following = asyncio.create_task(follow(url, record))
        async with asyncio.TaskGroup() as running:
            for seed in count():
                for kind, call in calls.items():
                    job = f"{os.getpid()}-{kind}-{seed}"
                    running.create_task(timed(record, kind, job, call(job, seed)))
                    await asyncio.sleep(_INTERVAL_S / len(calls))
                if (directory / "stop").exists():
                    break
        following.cancel()


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]), sys.argv[2]))
