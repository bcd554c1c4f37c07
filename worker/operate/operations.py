"""The actions of control commands, and the state that health checks report."""

import asyncio
import random
from contextlib import suppress
from typing import Final

from heimdall.errors import HeimdallError
from heimdall.wire.control import Rollback
from worker.amqp.broker import Broker
from worker.batch.intake import Intake
from worker.operate.health import Readiness
from worker.rollout.swap import Swapper

LOOK_S: Final = 5.0
"""Time that a pause waits for a look at the registry, seconds. While a version is loading, a look can take minutes."""


class Operations:
    """Actions on a running worker.

    Those of commands return a description of what they did, or raise a `HeimdallError`.

    Args:
        swapper: changes the versions that serve.
        broker: the connection to the broker.
        intake: the jobs that are held.
        reload_jitter_s: maximum random delay before a reload, seconds.
    """

    def __init__(
        self, readiness: Readiness, swapper: Swapper, broker: Broker, intake: Intake, reload_jitter_s: float
    ) -> None:
        self._readiness = readiness
        self._swapper = swapper
        self._broker = broker
        self._intake = intake
        self._reload_jitter_s = reload_jitter_s
        self._following: set[asyncio.Task[None]] = set()

    @property
    def consuming(self) -> bool:
        """Whether the worker consumes from the job queue."""
        return self._broker.session is not None and not self._broker.session.idle.is_set()

    def obstacles(self) -> list[str]:
        """Why no jobs are taken; empty if they are."""
        found = self._readiness.obstacles(connected=self._broker.connected, consuming=self.consuming)
        if self._broker.session is not None and (missing := self._broker.session.missing):
            found.append(f"missing in RabbitMQ: {', '.join(missing)}")  # Jobs that are queued are still taken.
        return found

    def state(self) -> str:
        """`serving`, or why no jobs are taken."""
        return "; ".join(self.obstacles()) or "serving"

    async def reload(self, expect: str | None) -> str:
        """Serve the versions that the registry names; see `Swapper.sync`."""
        await asyncio.sleep(random.uniform(0.0, self._reload_jitter_s))  # noqa: S311 - spreads a fleet
        return await self._swapper.sync(expect)

    async def prove(self, version: str) -> str:
        """Check that a version can serve, and keep it ready; see `Swapper.prove`."""
        return await self._swapper.prove(version)

    def named(self) -> dict[str, str] | None:
        """Role → version named by the registry at the last look; None before the first."""
        return self._swapper.named

    def rollbacks(self) -> list[Rollback]:
        """The versions that have an alias, but were rolled back."""
        return self._swapper.rollbacks

    async def pause(self, *, fleet: bool) -> str:
        """Stop taking jobs. For the whole fleet, the tag in the registry then confirms or ends the pause."""
        if fleet:
            self._readiness.pause_fleet()
            await self._follow_tag()
        else:
            self._readiness.pause()
        return self.state()

    async def resume(self, *, fleet: bool) -> str:
        """Take jobs again. For the whole fleet, the tag in the registry decides."""
        self._readiness.resume()
        if fleet:
            try:
                await self._swapper.sync(again=False)
            except HeimdallError:  # Logged by the swapper. It may concern only the versions.
                if self._readiness.fleet_paused:
                    raise
        return self.state()

    async def drain(self, *, fleet: bool) -> str:
        """Stop taking jobs, and return when all held jobs are settled.

        For the whole fleet, the tag in the registry decides when the pause ends. Without it, only `resume` does.
        """
        self._readiness.pause()
        if fleet:
            await self._follow_tag()
        await self.until_nothing_is_held()
        return "nothing is held"

    async def _follow_tag(self) -> None:
        """Let the fleet's tag decide when this worker's pause ends. After `LOOK_S`, that goes on in the background."""
        following = asyncio.create_task(self._look_at_tag())
        self._following.add(following)
        following.add_done_callback(self._following.discard)
        await asyncio.wait({following}, timeout=LOOK_S)

    async def _look_at_tag(self) -> None:
        with suppress(HeimdallError):  # Logged by the swapper. The worker pauses all the same.
            await self._swapper.sync(again=False)
        if self._readiness.fleet_paused:  # A worker that misses `resume` must not stay paused.
            self._readiness.resume()

    async def until_nothing_is_held(self) -> None:
        """Wait until the consumer has stopped and every delivery is settled."""
        if self._broker.session is not None:
            await self._broker.session.idle.wait()
        await self._intake.drain()
