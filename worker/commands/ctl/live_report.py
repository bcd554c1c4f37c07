"""Figures of a promotion under live traffic, measured from `heimdall.events`."""

import asyncio
import time
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any, Final

import orjson
from aio_pika.abc import AbstractIncomingMessage

from heimdall.amqp.control import connect
from heimdall.wire import events
from worker.commands.ctl.swap_figures import SwapFigures, p99_ratio

BASELINE_S: Final = 5.0
"""Time over which latencies are measured before the promotion."""
AFTERMATH_S: Final = 1.0
"""Time after the fleet agrees in which a job still counts as one during the change."""


@dataclass(frozen=True, slots=True)
class Seen:
    """One event.

    Attributes:
        at: `time.monotonic()`.
        versions: versions that it names; empty for an error.
        total_ms: time the worker spent on the job; None for an error and for a sample of a batch job.
    """

    at: float
    versions: frozenset[str]
    total_ms: float | None


@dataclass(frozen=True, slots=True)
class LiveReport:
    """Events seen before and during a promotion."""

    seen: list[Seen]

    async def baseline(self) -> float:
        """Measure latencies for `BASELINE_S`. Returns the time at which the promotion may begin."""
        await asyncio.sleep(BASELINE_S)
        return time.monotonic()

    async def figures(self, began: float, known: Collection[str]) -> SwapFigures:
        """Wait for the last jobs, then compute the promotion's figures.

        Args:
            began: start of the promotion, `time.monotonic()`.
            known: versions that may answer: the earlier ones and the one promoted.
        """
        await asyncio.sleep(AFTERMATH_S)
        during = [event for event in self.seen if event.at >= began]
        return SwapFigures(
            swaps=1,
            jobs=len(during),
            lost=None,
            refused=None,
            errors=sum(not event.versions for event in during),
            mixed=sum(len(event.versions) > 1 or not event.versions <= set(known) for event in during),
            p99_ratio=p99_ratio(_latencies(during), _latencies([e for e in self.seen if e.at < began])),
            rss_growth=None,
        )


@asynccontextmanager
async def follow_events(url: str) -> AsyncIterator[LiveReport]:
    """Subscribe to results.

    Raises:
        BrokerUnreachable: the broker cannot be reached.
    """
    report = LiveReport([])

    async def on_event(message: AbstractIncomingMessage) -> None:
        report.seen.append(read_event(message.routing_key or "", message.body))

    connection = await connect(url)
    async with connection:
        channel = await connection.channel()
        queue = await channel.declare_queue(exclusive=True)
        await queue.bind(events.EXCHANGE, "localization.*")
        await queue.consume(on_event, no_ack=True)
        yield report


def read_event(key: str, body: bytes) -> Seen:
    """Read versions and latency from an event."""
    data: dict[str, Any] = orjson.loads(body)["data"]
    if key != events.COMPLETE:
        return Seen(time.monotonic(), frozenset(), None)
    versions = {data["model_version"], data["model"]["version"]}
    return Seen(time.monotonic(), frozenset(versions), data.get("timings_ms", {}).get("total"))


def _latencies(seen: Collection[Seen]) -> list[float]:
    return [event.total_ms for event in seen if event.total_ms is not None]
