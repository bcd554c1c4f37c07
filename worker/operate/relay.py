"""Propagate rollbacks to all workers through Redis, which is faster than waiting for their next registry poll.

A short-lived notice in Redis covers the time until the version is tagged as failed in the registry. When the notice
expires, workers follow the registry again.
"""

import asyncio
from contextlib import suppress
from typing import Final

import structlog
from pydantic import ValidationError

from heimdall.errors import HeimdallError
from heimdall.infra.redis.client import FAILURES
from heimdall.wire.control import Rollback
from worker.operate.health import Readiness
from worker.rollout.swap import Swapper
from worker.rollout.versions import Models
from worker.store.fleet import FleetBoard

log = structlog.get_logger(__name__)

_INTERVAL_S: Final = 0.5
"""Interval in seconds at which a worker writes and reads model rollback notices in Redis.

Writing and reading each take up to one interval, so a rollback reaches the other workers within two.
"""


class RollbackRelay:
    """Announces this worker's rollbacks, and applies the rollbacks that other workers announce."""

    def __init__(self, board: FleetBoard, swapper: Swapper, models: Models, readiness: Readiness) -> None:
        self._board = board
        self._swapper = swapper
        self._models = models
        self._readiness = readiness
        self._sync_due = asyncio.Event()
        self._paused = False

    async def exchange_notices(self) -> None:
        """Post and read rollback notices until cancelled.

        Redis errors are ignored, because rollbacks also propagate through the registry.
        """
        while True:
            await asyncio.sleep(_INTERVAL_S)
            with suppress(*FAILURES, ValidationError):
                await self.exchange()

    async def exchange(self) -> None:
        """Post and read rollback notices once. Redis errors are raised to the caller."""
        failures = self._swapper.failures
        for rollback in failures.announce():
            await self._board.post_notice(rollback.version, rollback.model_dump_json().encode())
        notices = [Rollback.model_validate_json(notice) for notice in await self._board.notices(self._watched())]
        noticed_before = failures.noticed
        for rollback in failures.hear(notices):
            self._follow(rollback)
        if noticed_before - failures.noticed:  # A notice has expired, so the registry decides again.
            self._sync_due.set()

    async def follow_registry(self) -> None:
        """Poll the registry whenever a rollback notice appears or expires, until cancelled."""
        while True:
            await self._sync_due.wait()
            self._sync_due.clear()
            paused, self._paused = self._paused, False
            with suppress(HeimdallError):  # Logged by the swapper.
                await self._swapper.sync(again=False)
            # If nothing could replace production, it serves on: the fault may be that of one machine.
            if paused and not self._swapper.at_fault:
                self._readiness.on_serving()

    def _watched(self) -> list[str]:
        """Return the model versions for which this worker looks up rollback notices in Redis.

        These are the versions that are serving, are being loaded, or were recently rolled back.
        """
        rollout = self._models.current
        serving = [version.label for version in rollout.versions] if rollout else []
        named = (self._swapper.named or {}).values()
        return sorted({*serving, *named, *self._swapper.failures.noticed})

    def _follow(self, rollback: Rollback) -> None:
        """Apply another worker's rollback. If the production version failed, pause until its predecessor is loaded."""
        log.warning("model.rollback_followed", version=rollback.version, reason=rollback.reason)
        self._sync_due.set()
        if (rollout := self._models.current) is None:
            return
        if rollout.primary.label == rollback.version:
            self._paused = True
            self._readiness.on_production_failed()
        for version in (rollout.canary, rollout.shadow):
            if version is not None and version.label == rollback.version:
                self._models.drop(version)
