"""Error and latency statistics of jobs during a model swap, measured from `heimdall.events`."""

import asyncio
import time
from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any, Final

import numpy as np
import orjson
from aio_pika.abc import AbstractIncomingMessage

from heimdall.client.transport.control import connect
from heimdall.wire import events

BASELINE_S: Final = 5.0
"""Duration in seconds of the baseline latency measurement that precedes a model promotion."""
AFTERMATH_S: Final = 1.0
"""Seconds for which job statistics are still collected after the last worker has switched models."""


@dataclass(frozen=True, slots=True)
class SwapFigures:
    """Job statistics over one or more model swaps. A field is None if it could not be measured.

    Attributes:
        jobs: total number of jobs.
        lost: number of jobs that got no reply.
        refused: number of jobs that the broker rejected.
        errors: number of jobs that ended in an error.
        mixed: number of results not computed solely by the model version that they name.
        p99_ratio: 99th-percentile latency during the swaps, divided by the value before them.
        rss_growth: largest relative memory growth of any worker (0.1 means 10 %).
    """

    swaps: int
    jobs: int
    lost: int | None
    refused: int | None
    errors: int
    mixed: int
    p99_ratio: float | None
    rss_growth: float | None

    @property
    def clean(self) -> bool:
        """Whether no lost, rejected, failed or mixed-version job was observed."""
        return not (self.lost or self.refused or self.errors or self.mixed)

    def line(self) -> str:
        """Format the statistics as one line, with `-` for values that could not be measured."""
        growth = "-" if self.rss_growth is None else f"{100 * self.rss_growth:+.1f}%"
        ratio = "-" if self.p99_ratio is None else f"{self.p99_ratio:.2f}"
        lost, refused = ("-" if value is None else value for value in (self.lost, self.refused))
        return (
            f"swaps: swaps={self.swaps} jobs={self.jobs} lost={lost} refused={refused} errors={self.errors} "
            f"mixed={self.mixed} p99_ratio={ratio} rss_growth={growth}"
        )


def p99_ratio(during: Sequence[float], before: Sequence[float]) -> float | None:
    """Return the p99 latency during a swap divided by the p99 latency before it, or None if undefined."""
    if not during or not before:
        return None
    base = float(np.percentile(before, 99))
    return float(np.percentile(during, 99)) / base if base > 0 else None


@dataclass(frozen=True, slots=True)
class Seen:
    """Summary of one received job event.

    Attributes:
        at: time of reception, from `time.monotonic()`.
        versions: the model versions named in the event. Empty for an error.
        total_ms: time that the worker spent on the job. None for errors and for items of a batch job.
    """

    at: float
    versions: frozenset[str]
    total_ms: float | None


@dataclass(frozen=True, slots=True)
class LiveReport:
    """Collects job events before and during a model promotion, to measure its effect on errors and latency."""

    seen: list[Seen]

    async def baseline(self) -> float:
        """Collect baseline latencies for `BASELINE_S` seconds, then return the current monotonic time."""
        await asyncio.sleep(BASELINE_S)
        return time.monotonic()

    async def figures(self, began: float, known: Collection[str]) -> SwapFigures:
        """Wait briefly for late job events, then compute error and latency statistics for the model promotion.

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
    """Subscribe to job events, and yield the report that collects them.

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
