"""Whether a worker takes jobs, and its health checks: alive, ready, started."""

import asyncio
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

from prometheus_client import Histogram

from worker.amqp.flow import Flow

OBSTACLES: Final = {
    "model": "no valid model",
    "store": "Redis does not take writes",
    "draining": "draining",
    "paused": "paused by an operator",
    "fleet_paused": "the fleet is paused by an operator",
}
"""Each reason, with the text shown to operators."""
DISCONNECTED: Final = "no connection to RabbitMQ"

LOOP_TIMEOUT_S: Final = 15.0


class Readiness:
    """Opens and closes the flow of jobs. It is closed until a model serves and the store is up.

    Args:
        before_first: called once, before the first job can be taken.

    Attributes:
        started: whether the worker was ever ready, or kept from it only by a pause.
        cleared_at: when a reason to stop was last removed, monotonic seconds.
    """

    def __init__(self, before_first: Callable[[], None] = lambda: None) -> None:
        self.flow = Flow("model", "store")
        self.started = False
        self.cleared_at = time.monotonic()
        self._before_first: Callable[[], None] | None = before_first

    def on_serving(self) -> None:
        """Called when a valid model serves."""
        if self._before_first is not None:
            self._before_first()
            self._before_first = None
        self._set("model", stands=False)

    def on_production_failed(self) -> None:
        """Called when production is at fault. No jobs are taken until another version serves."""
        self.flow.stop("model")

    def on_store(self, up: bool) -> None:  # noqa: FBT001 - the only argument of a callback
        """Called when Redis accepts writes, or no longer does."""
        self._set("store", stands=not up)

    def on_registry(self, paused: str | None) -> None:
        """Called after each look at the registry, with who paused the fleet, or None."""
        self._set("fleet_paused", stands=paused is not None)

    def pause_fleet(self) -> None:
        """Stop taking jobs until the next look at the registry, which confirms or ends the pause."""
        self.flow.stop("fleet_paused")

    def on_stopping(self) -> None:
        """Called when the worker stops."""
        self.flow.stop("draining")

    def pause(self) -> None:
        """Stop taking jobs on an operator's command."""
        self.flow.stop("paused")

    def resume(self) -> None:
        """Take jobs again on an operator's command."""
        self.flow.clear("paused")

    @property
    def fleet_paused(self) -> bool:
        """Whether the fleet was paused at the last look at the registry."""
        return "fleet_paused" in self.flow.reasons

    @property
    def can_compute(self) -> bool:
        """Whether held jobs can be completed."""
        return not {"model", "store"} & set(self.flow.reasons)

    def obstacles(self, *, connected: bool, consuming: bool) -> list[str]:
        """Why no jobs are taken; empty if they are.

        Args:
            connected: whether there is a session with RabbitMQ.
            consuming: whether the session consumes.
        """
        found = [OBSTACLES[reason] for reason in self.flow.reasons]
        if not connected:
            found.append(DISCONNECTED)
        elif not found and not consuming:
            found.append("about to consume")
        self.started = self.started or set(found) <= {OBSTACLES["paused"], OBSTACLES["fleet_paused"]}
        return found

    def _set(self, reason: str, *, stands: bool) -> None:
        if stands:
            self.flow.stop(reason)
        elif reason in self.flow.reasons:
            self.cleared_at = time.monotonic()
            self.flow.clear(reason)


class LoopBeat:
    """A task that sleeps, and measures how late it wakes up: what blocks the event loop also delays heartbeats.

    Args:
        histogram: observes the lag, seconds.
        interval: time between measurements, seconds.
    """

    def __init__(self, histogram: Histogram, interval: float = 0.25) -> None:
        self._histogram = histogram
        self._interval = interval
        self.beat_at = time.monotonic()
        """Time of the last measurement, monotonic seconds."""

    async def run(self) -> None:
        """Measure until cancelled."""
        while True:
            planned = time.monotonic() + self._interval
            await asyncio.sleep(self._interval)
            self.beat_at = time.monotonic()
            self._histogram.observe(max(0.0, self.beat_at - planned))


@dataclass(frozen=True, slots=True)
class Probes:
    """The sources of the health checks, queried at each check.

    Attributes:
        loop_beat_at: when the event loop last ran its heartbeat, monotonic seconds.
        progress_at: when a batch last made progress, monotonic seconds.
        busy: whether there is work that no external problem prevents from making progress.
        obstacles: why no jobs are taken; empty if they are.
        troubles: cause of each obstacle, if known.
        started: whether the worker was ever ready, or kept from it only by a pause.
        live_timeout_s: time without progress after which a busy worker counts as stuck, seconds.
    """

    loop_beat_at: Callable[[], float]
    progress_at: Callable[[], float]
    busy: Callable[[], bool]
    obstacles: Callable[[], list[str]]
    troubles: Callable[[], Mapping[str, str]]
    started: Callable[[], bool]
    live_timeout_s: float

    def live(self) -> list[str]:
        """Why the process should be restarted; empty if it is alive. Never because of a dependency."""
        now = time.monotonic()
        problems = []
        if now - self.loop_beat_at() > LOOP_TIMEOUT_S:
            problems.append(f"the event loop has been blocked for {now - self.loop_beat_at():.0f} s")
        if self.busy() and now - self.progress_at() > self.live_timeout_s:
            problems.append(f"held jobs have made no progress for {now - self.progress_at():.0f} s")
        return problems

    def ready(self) -> list[str]:
        """Why no jobs are taken; empty if they are."""
        troubles = self.troubles()
        return [": ".join(filter(None, (obstacle, troubles.get(obstacle)))) for obstacle in self.obstacles()]

    def startup(self) -> list[str]:
        """Why the start is not complete; empty if it is."""
        problems = self.ready()  # Asked first, because a worker that is ready now has started.
        return [] if self.started() else ["starting", *problems]
