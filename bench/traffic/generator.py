"""The load generator behind `bench.traffic.control`: publishes jobs and receives answers with a minimal client."""

import asyncio
import gc
import time
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from typing import Any, Final
from uuid import uuid4

import aiormq
import numpy as np
from aiormq.abc import AbstractChannel, AbstractConnection, DeliveredMessage
from numpy.typing import NDArray
from pamqp.commands import Basic
from yarl import URL

from bench.peers import PEERS, Wire
from bench.peers.peer import as_published
from bench.recipe import RawJob
from bench.traffic.requests import REPLY_TO, Address, Drained
from bench.workloads import WORKLOADS

PUBLISHED_AT_ONCE: Final = 64
BODIES: Final = 64
"""Number of distinct recordings. Each job also gets a unique first sample, which prevents cache hits."""
LAST_ANSWERS_S: Final = 10.0
_AFTER_FILL: Final = 10**9
"""The first sequence number for jobs that are published after the queue has been pre-filled."""
_SEED: Final = 5


class _Line:
    """A connection with a channel that publishes jobs and receives their replies."""

    def __init__(self, connection: AbstractConnection, channel: AbstractChannel) -> None:
        self.connection = connection
        self.channel = channel


class JobSource:
    """The load generator. Each public method handles one kind of request from the controlling `Traffic` object."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._lines: list[_Line] = []
        self._confirmed: list[_Line] = []
        self._to = Address("", "")
        self._workload = ""
        self._sigmf: Callable[[int], str] = str
        self._bodies: list[bytes] = []
        self._sent: Callable[[bytes, int], bytes] = lambda body, _: body
        self._encode: Callable[[RawJob], Wire] = as_published
        self._run = ""
        self._due: dict[str, float] = {}
        self._drained = Drained()
        self._latencies: list[float] = []
        self._news = asyncio.Event()

    async def fill(self, to: Address, count: int) -> None:
        """Pre-fill a queue with jobs, and wait until the broker has confirmed them."""
        if not self._confirmed:
            self._confirmed.append(await self._line(confirms=True))
        self._begin(to)
        for start in range(0, count, PUBLISHED_AT_ONCE):
            numbers = range(start, min(start + PUBLISHED_AT_ONCE, count))
            await asyncio.gather(*(self._publish(self._confirmed[0], n) for n in numbers))

    async def drain(self, count: int, timeout_s: float) -> Drained:
        """Wait for the replies to the jobs that `fill` published."""
        with suppress(TimeoutError):  # The caller checks the number of answers.
            async with asyncio.timeout(timeout_s):
                await self._until(lambda: len(self._drained.at) >= count)
        return self._drained

    async def keep(self, seconds: float) -> Drained:
        """Keep the queue full by publishing one new job per reply. Return all replies received since `fill`."""
        ends, replaced, number = time.monotonic() + seconds, len(self._drained.at), _AFTER_FILL
        publishing: set[asyncio.Task[None]] = set()
        while (left := ends - time.monotonic()) > 0:
            self._news.clear()
            with suppress(TimeoutError):
                await asyncio.wait_for(self._news.wait(), left)
            while replaced < len(self._drained.at):
                replaced, number = replaced + 1, number + 1
                task = asyncio.create_task(self._publish(self._confirmed[0], number))
                publishing.add(task)
                task.add_done_callback(publishing.discard)
        await asyncio.gather(*publishing)
        return self._drained

    async def connect(self, connections: int) -> None:
        """Open the broker connections for the constant-rate tests, `flood` and `latencies`."""
        while len(self._lines) < connections:
            self._lines.append(await self._line(confirms=False))
        gc.collect()
        gc.freeze()

    async def flood(self, rate: float, seconds: float) -> Drained:
        """Publish jobs at a constant rate, and return all replies received since the queue was pre-filled."""
        await self._publish_when_due(rate, seconds)
        return self._drained

    async def latencies(self, to: Address, rate: float, seconds: float) -> list[float]:
        """Publish at a constant rate, then wait for the last answers."""
        self._begin(to)
        await self._publish_when_due(rate, seconds)
        await self._last_answers()
        if self._drained.errors:
            raise RuntimeError(f"{self._drained.errors} jobs were answered with an error")
        return [*self._latencies, *(time.monotonic() - at for at in self._due.values())]

    async def _publish_when_due(self, rate: float, seconds: float) -> None:
        """Publish each job at its scheduled time, regardless of answers."""
        due, line = schedule(rate, seconds, len(self._lines))
        pending: set[asyncio.Task[None]] = set()
        began = time.monotonic()
        for number, (offset, place) in enumerate(zip(due.tolist(), line.tolist(), strict=True), _AFTER_FILL):
            at = began + offset
            if (pause := at - time.monotonic()) > 0:
                await asyncio.sleep(pause)
            task = asyncio.create_task(self._publish(self._lines[place], number, at=at))
            pending.add(task)
            task.add_done_callback(pending.discard)
        await asyncio.gather(*pending)

    async def _last_answers(self) -> None:
        with suppress(TimeoutError):  # A missing answer counts with the time that it was waited for.
            async with asyncio.timeout(LAST_ANSWERS_S):
                await self._until(lambda: not self._due)

    def _begin(self, to: Address) -> None:
        """Start a new measurement. Late answers to earlier jobs are ignored."""
        self._to = to
        self._run = uuid4().hex[:12]
        self._due, self._latencies, self._drained = {}, [], Drained()
        if to.workload != self._workload:
            known = WORKLOADS[to.workload]
            self._workload, self._sigmf, self._bodies = to.workload, known.sigmf, _bodies(to.workload)
            self._sent = known.sent
        self._encode = next((peer.encode for peer in PEERS if peer.name == to.peer), as_published)

    async def _line(self, *, confirms: bool) -> _Line:
        # No heartbeats, because the event loop does not run between two requests.
        connection = await aiormq.connect(URL(self._url).update_query(heartbeat=0))
        channel = await connection.channel(publisher_confirms=confirms)
        await channel.basic_consume(REPLY_TO, self._on_reply, no_ack=True)
        return _Line(connection, channel)

    async def _publish(self, line: _Line, number: int, *, at: float | None = None) -> None:
        job_id = f"{self._run}-{number}"
        wire = self._encode(
            RawJob(job_id, self._sigmf(number), self._sent(self._bodies[number % len(self._bodies)], number))
        )
        properties = Basic.Properties(
            correlation_id=job_id, reply_to=REPLY_TO, delivery_mode=2, headers=wire.headers, **wire.properties
        )
        self._due[job_id] = time.monotonic() if at is None else at
        await line.channel.basic_publish(wire.body, routing_key=self._to.queue, properties=properties, mandatory=True)

    async def _on_reply(self, message: DeliveredMessage) -> None:
        now = time.monotonic()
        due = self._due.pop(message.header.properties.correlation_id or "", None)
        if due is None:
            return
        self._latencies.append(now - due)
        self._drained.at.append(now)
        self._drained.errors += b'"position"' not in message.body
        self._news.set()

    async def _until(self, condition: Any) -> None:
        while not condition():
            self._news.clear()
            await self._news.wait()


@cache
def _bodies(workload: str) -> list[bytes]:
    return WORKLOADS[workload].make_bodies(BODIES)


def schedule(rate: float, seconds: float, connections: int) -> tuple[NDArray[np.float64], NDArray[np.intp]]:
    """Return each job's publishing time and connection. Each connection has its own fixed interval and time offset."""
    interval = connections / rate
    phases = np.random.default_rng(_SEED).uniform(0, interval, connections)
    beats = phases[:, np.newaxis] + interval * np.arange(max(1, int(np.ceil(seconds / interval))))
    lines = np.repeat(np.arange(connections), beats.shape[1])
    order = np.argsort(beats, axis=None, kind="stable")
    flat, ordered = beats.ravel()[order], lines[order]
    return flat[flat < seconds], ordered[flat < seconds]
