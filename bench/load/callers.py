"""Send jobs as waiting callers do, and time their answers."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from typing import Final

import aiohttp
import orjson

import heimdall
from bench.load.jobs import Jobs
from heimdall.client.transport.job_message import JobMessage, new_job_id
from heimdall.wire.job import JSON_CONTENT_TYPE, MAX_JSON_BODY_BYTES

CALLERS: Final = 100
BACKLOG: Final = 1500
_PER_BACKLOG: Final = 10
_INTERVAL_S: Final = 0.2
"""Seconds between the calls behind a backlog: the five fixes a second that one source is meant to get."""
_TIMEOUT_S: Final = 60.0
_DRAIN_S: Final = 600.0
_REST_S: Final = 0.5


@dataclass(frozen=True, slots=True)
class Call:
    """One caller's experience.

    Attributes:
        latency_s: from the moment at which the call was due until its answer.
        error: why it got no fix, or None.
    """

    latency_s: float
    error: str | None = None
    cache_hit: bool = False


Way = Callable[[JobMessage], Awaitable[bytes]]
"""Sends a job, and returns the body of its answer."""


class Callers:
    """Runs the cases against one deployment.

    Args:
        gateway: the gateway's URL, or None if there is none.
        rounds: how often each case is run, after one run to warm up.
    """

    def __init__(
        self, client: heimdall.HeimdallClient, http: aiohttp.ClientSession, gateway: str | None, jobs: Jobs, rounds: int
    ) -> None:
        self._client = client
        self._http = http
        self._gateway = gateway
        self._jobs = jobs
        self._rounds = rounds

    def cases(self) -> dict[str, Callable[[], Awaitable[list[Call]]] | str]:
        """Return each case by name, or the reason why it cannot run."""
        is_short = len(self._jobs.json().body) <= MAX_JSON_BODY_BYTES
        too_long = "workers take at most 1 MiB of JSON"
        no_gateway = None if self._gateway else "no gateway was given"
        return {
            "queue, SigMF": lambda: self._bursts(self._ask, self._jobs.sigmf),
            "queue, JSON": (lambda: self._bursts(self._ask, self._jobs.json)) if is_short else too_long,
            "gateway, SigMF": no_gateway or (lambda: self._bursts(self._post, self._jobs.sigmf)),
            "gateway, JSON": no_gateway or (lambda: self._bursts(self._post, self._jobs.json)),
            "queue, repeated": self._repeats,
            f"behind {BACKLOG:,} jobs": self._behind_backlog,
        }

    async def _bursts(self, way: Way, make: Callable[[], JobMessage]) -> list[Call]:
        bursts = [await _burst(way, [make() for _ in range(CALLERS)]) for _ in range(1 + self._rounds)]
        return [call for burst in bursts[1:] for call in burst]

    async def _repeats(self) -> list[Call]:
        """Send the same recordings again under new ids, so that the cache answers and not the stored outcome."""
        jobs = [self._jobs.sigmf() for _ in range(CALLERS)]

        def again() -> list[JobMessage]:
            return [replace(job, job_id=new_job_id(), correlation_id=new_job_id()) for job in jobs]

        bursts = [await _burst(self._ask, again()) for _ in range(1 + self._rounds)]
        return [call for burst in bursts[1:] for call in burst]

    async def _behind_backlog(self) -> list[Call]:
        """Make as many calls as a burst has. One backlog is worked off too soon for that, so several are published."""
        calls: list[Call] = []
        while len(calls) < CALLERS:
            calls += await self._behind_one_backlog(min(_PER_BACKLOG, CALLERS - len(calls)))
        return calls

    async def _behind_one_backlog(self, most: int) -> list[Call]:
        """Publish a backlog, and make up to `most` calls until its last job is answered."""
        backlog = await asyncio.to_thread(self._backlog)  # It can take longer than the broker waits for a heartbeat.
        urgent, last = [self._jobs.sigmf() for _ in range(most)], self._jobs.sigmf("normal")
        sender = self._client.sender()
        try:
            for job in backlog:
                await sender.submit(job, lambda: None)
            await sender.drain()
        finally:
            await sender.close()
        drained = asyncio.create_task(self._client.ask(last, timeout=_DRAIN_S))
        began, calls = time.perf_counter(), []
        for turn, job in enumerate(urgent):
            due = began + turn * _INTERVAL_S
            await asyncio.sleep(due - time.perf_counter())
            if turn and drained.done():
                break
            calls.append(asyncio.create_task(_call(self._ask, job, due)))
        await drained  # Leaves the deployment as it was.
        return await asyncio.gather(*calls)

    def _backlog(self) -> list[JobMessage]:
        return [replace(self._jobs.sigmf("normal"), reply_to=None) for _ in range(BACKLOG)]

    async def _ask(self, job: JobMessage) -> bytes:
        return (await self._client.ask(job, timeout=_TIMEOUT_S)).body

    async def _post(self, job: JobMessage) -> bytes:
        if job.content_type == JSON_CONTENT_TYPE:
            body: aiohttp.Payload = aiohttp.BytesPayload(job.body, content_type=JSON_CONTENT_TYPE)
        else:
            form = aiohttp.FormData()
            form.add_field("metadata", job.headers["sigmf"].encode(), filename="metadata")
            form.add_field("dataset", job.body, filename="dataset")
            body = form()
        async with self._http.post(f"{self._gateway}/predict", data=body) as answer:
            return await answer.read()


async def _burst(way: Way, jobs: Sequence[JobMessage]) -> list[Call]:
    await asyncio.sleep(_REST_S)
    now = time.perf_counter()
    return await asyncio.gather(*(_call(way, job, now) for job in jobs))


async def _call(way: Way, job: JobMessage, due: float) -> Call:
    await asyncio.sleep(due - time.perf_counter())
    try:
        body = await way(job)
        latency_s, answer = time.perf_counter() - due, orjson.loads(body)
    except (heimdall.HeimdallError, aiohttp.ClientError, TimeoutError, orjson.JSONDecodeError) as error:
        return Call(time.perf_counter() - due, str(error) or type(error).__name__)
    if "position" not in answer:
        return Call(latency_s, answer.get("detail", "the answer has no position"))
    return Call(latency_s, cache_hit=answer["cache_hit"])
