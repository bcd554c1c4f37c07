"""Implement the control commands (reload, pause, drain and so on), and report the worker's state."""

import asyncio
import random
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from heimdall.errors import HeimdallError
from heimdall.wire.control import Rollback
from worker.amqp.broker import Broker
from worker.amqp.dead_letters import DeadLetterSender
from worker.batch.intake import Intake
from worker.operate.health import Readiness
from worker.rollout.swap import Swapper

LOOK_S: Final = 5.0
"""Maximum time in seconds that a pause command waits for a registry poll.

A poll can take minutes while a model version is loading.
"""


class Operations:
    """The operations that control commands perform on a running worker.

    Each command method returns a description of what it did, or raises a `HeimdallError`.

    Args:
        swapper: changes the serving model versions.
        broker: the connection to the broker.
        intake: holds the jobs in progress.
        dead_letters: holds the failed jobs whose letter the broker has refused so far.
        reload_jitter_s: maximum random delay before a reload, in seconds.
        stalled_s: returns for how long the held jobs have made no progress, or 0 if that is not yet unusual.
    """

    def __init__(  # noqa: PLR0913, PLR0917 - one argument per collaborator
        self,
        readiness: Readiness,
        swapper: Swapper,
        broker: Broker,
        intake: Intake,
        dead_letters: DeadLetterSender,
        reload_jitter_s: float,
        stalled_s: Callable[[], float] = lambda: 0.0,
    ) -> None:
        self._readiness = readiness
        self._swapper = swapper
        self._broker = broker
        self._intake = intake
        self._dead_letters = dead_letters
        self._reload_jitter_s = reload_jitter_s
        self._stalled_s = stalled_s
        self._following: set[asyncio.Task[None]] = set()

    @property
    def consumers(self) -> int:
        """Number of this process's consumers on the job queue."""
        session = self._broker.session
        return len(session.consumer_tags) if session is not None and session.is_consuming else 0

    def obstacles(self) -> list[str]:
        """Return the reasons why the worker is not ready, or an empty list if it is."""
        session = self._broker.session
        blockers = self._readiness.obstacles(
            connected=self._broker.connected,
            consuming=self.consumers > 0,
            listening=session is not None and not session.housekeeper.trouble,
        )
        if session is not None:  # In these cases, jobs that are queued are still taken.
            housekeeper = session.housekeeper
            if housekeeper.missing:
                blockers.append(f"missing in RabbitMQ: {', '.join(housekeeper.missing)}")
            elif housekeeper.trouble:
                blockers.append(f"receives no commands: {housekeeper.trouble}")
        if (stalled_s := self._stalled_s()) > 0:
            blockers.append(f"{self._broker.held} held jobs have made no progress for {stalled_s:.0f} s")
        return blockers

    def state(self) -> str:
        """Return `serving` if the worker is ready, or else a description of what blocks it."""
        return "; ".join(self.obstacles()) or "serving"

    async def reload(self, expect: str | None) -> str:
        """Synchronise the serving versions with the registry, after a random delay (see `Swapper.sync`)."""
        await asyncio.sleep(random.uniform(0.0, self._reload_jitter_s))  # noqa: S311 - spreads a fleet
        return await self._swapper.sync(expect)

    async def prove(self, version: str) -> str:
        """Validate a model version and keep it loaded for a promotion (see `Swapper.prove`)."""
        return await self._swapper.prove(version)

    def named(self) -> dict[str, str] | None:
        """Return the model version for each role (production, canary, shadow), as last read from the registry.

        Return None if the registry has not been read yet.
        """
        return self._swapper.named

    def rollbacks(self) -> list[Rollback]:
        """Return the rollback records of failed model versions that still have an alias in the registry."""
        return self._swapper.failures.rollbacks

    def refusals(self) -> dict[str, str]:
        """Return why the worker has not loaded a version that has a role in the registry, keyed by version."""
        return self._swapper.refusals

    async def pause(self, *, fleet: bool) -> str:
        """Stop consuming jobs. A fleet-wide pause lasts as long as the registry's pause tag is set."""
        if fleet:
            self._readiness.pause_fleet()
            await self._follow_tag()
        else:
            self._readiness.pause()
        return self.state()

    async def resume(self, *, fleet: bool) -> str:
        """Resume consuming jobs. A fleet-wide pause ends only if the registry's pause tag has been removed."""
        self._readiness.resume()
        if fleet:
            try:
                await self._swapper.sync(again=False)
            except HeimdallError:  # Logged by the swapper. It may concern only the versions.
                if self._readiness.fleet_paused:
                    raise
        return self.state()

    async def drain(self, *, fleet: bool) -> str:
        """Stop consuming jobs, and wait until all jobs in progress have finished.

        The worker normally stays paused until `resume` is called. If the command was sent to all workers and the model
        registry has a tag that pauses them, the worker resumes when that tag is removed.
        """
        self._readiness.pause()
        if fleet:
            await self._follow_tag()
        await self.until_nothing_is_held()
        return "nothing is held"

    async def _follow_tag(self) -> None:
        """Poll the model registry. If its `heimdall.paused` tag is set, tie this worker's pause to that tag.

        The worker then resumes when the tag is removed, even if it misses the `resume` command.

        If the poll takes longer than `LOOK_S`, it continues in the background.
        """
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
        await self._dead_letters.drain()
