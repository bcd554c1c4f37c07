"""Track whether the worker can accept jobs, and implement its liveness, readiness and startup probes."""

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
"""Readiness blockers: the reasons why a worker may stop consuming, with the text that operators see."""
DISCONNECTED: Final = "no connection to RabbitMQ"

LOOP_TIMEOUT_S: Final = 15.0


class Readiness:
    """Pauses and resumes job consumption, depending on the model's state, Redis's state and operator commands.

    Consumption starts only when a model is loaded and Redis is up.

    Args:
        before_first: called once, before the first job can be consumed.

    Attributes:
        started: whether the worker has ever been ready, disregarding pauses.
        cleared_at: monotonic time at which a readiness blocker was last cleared.
    """

    def __init__(self, before_first: Callable[[], None] = lambda: None) -> None:
        self.flow = Flow("model", "store")
        self.started = False
        self.cleared_at = time.monotonic()
        self._before_first: Callable[[], None] | None = before_first

    def on_serving(self) -> None:
        """Record that a valid model is loaded and serving."""
        if self._before_first is not None:
            self._before_first()
            self._before_first = None
        self._set_blocker("model", active=False)

    def on_production_failed(self) -> None:
        """Stop consuming jobs because the production model has failed, until another version replaces it."""
        self.flow.stop("model")

    def on_store(self, up: bool) -> None:  # noqa: FBT001 - the only argument of a callback
        """Record whether Redis accepts writes."""
        self._set_blocker("store", active=not up)

    def on_registry(self, paused: str | None) -> None:
        """Pause or resume according to the fleet-wide pause tag in the registry. `paused` is None if it is not set."""
        self._set_blocker("fleet_paused", active=paused is not None)

    def pause_fleet(self) -> None:
        """Pause in response to a fleet-wide command. The next registry poll confirms or lifts the pause."""
        self.flow.stop("fleet_paused")

    def on_stopping(self) -> None:
        """Stop consuming jobs because the worker is shutting down."""
        self.flow.stop("draining")

    def pause(self) -> None:
        """Stop taking jobs on an operator's command."""
        self.flow.stop("paused")

    def resume(self) -> None:
        """Take jobs again on an operator's command."""
        self.flow.clear("paused")

    @property
    def fleet_paused(self) -> bool:
        """Whether a fleet-wide pause is in effect."""
        return "fleet_paused" in self.flow.reasons

    @property
    def can_compute(self) -> bool:
        """Whether a model and Redis are both available, so that jobs already received can finish."""
        return not {"model", "store"} & set(self.flow.reasons)

    def obstacles(self, *, connected: bool, consuming: bool, listening: bool = True) -> list[str]:
        """Return the reasons why the worker is not consuming jobs, or an empty list if it is ready.

        Args:
            connected: whether there is a session with RabbitMQ.
            consuming: whether the session consumes.
            listening: whether commands are received. Until they are, the worker has not started.
        """
        blockers = [OBSTACLES[reason] for reason in self.flow.reasons]
        if not connected:
            blockers.append(DISCONNECTED)
        elif not blockers and not consuming:
            blockers.append("about to consume")
        if listening and set(blockers) <= {OBSTACLES["paused"], OBSTACLES["fleet_paused"]}:
            self.started = True
        return blockers

    def _set_blocker(self, reason: str, *, active: bool) -> None:
        if active:
            self.flow.stop(reason)
        elif reason in self.flow.reasons:
            self.cleared_at = time.monotonic()
            self.flow.clear(reason)


class LoopBeat:
    """Measures event loop lag by sleeping and recording how late it wakes up.

    The lag matters because a blocked event loop also delays AMQP heartbeats.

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
    """The liveness, readiness and startup probes, computed from callbacks at each request.

    Attributes:
        loop_beat_at: monotonic time at which the event loop last ran its heartbeat.
        progress_at: monotonic time at which a batch last made progress.
        busy: whether the worker has jobs that are not blocked by an external problem.
        obstacles: the current readiness blockers. Empty if the worker is ready.
        troubles: the last error behind each readiness blocker, where known.
        started: whether the worker has ever been ready, disregarding pauses.
        live_timeout_s: seconds without progress after which a busy worker counts as stuck.
    """

    loop_beat_at: Callable[[], float]
    progress_at: Callable[[], float]
    busy: Callable[[], bool]
    obstacles: Callable[[], list[str]]
    troubles: Callable[[], Mapping[str, str]]
    started: Callable[[], bool]
    live_timeout_s: float

    def live(self) -> list[str]:
        """Return the reasons to restart the process, if any. An unavailable dependency is never such a reason."""
        now = time.monotonic()
        problems = []
        if now - self.loop_beat_at() > LOOP_TIMEOUT_S:
            problems.append(f"the event loop has been blocked for {now - self.loop_beat_at():.0f} s")
        if self.busy() and now - self.progress_at() > self.live_timeout_s:
            problems.append(f"held jobs have made no progress for {now - self.progress_at():.0f} s")
        return problems

    def ready(self) -> list[str]:
        """Return the reasons why the worker is not ready, if any, each with the error that caused it."""
        last_errors = self.troubles()
        return [": ".join(filter(None, (obstacle, last_errors.get(obstacle)))) for obstacle in self.obstacles()]

    def startup(self) -> list[str]:
        """Return the reasons why start-up has not finished, or an empty list if it has."""
        problems = self.ready()  # Asked first, because a worker that is ready now has started.
        return [] if self.started() else ["starting", *problems]
