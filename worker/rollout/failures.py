"""Rollbacks that a worker knows of before the registry does."""

import asyncio
from collections.abc import Mapping
from dataclasses import replace
from datetime import UTC, datetime

import structlog

from heimdall.errors import HeimdallError, ModelRejected
from heimdall.wire.control import Rollback
from worker.rollout.plan import FAILED_TAG, RegistryView
from worker.rollout.registry.process import RegistryProcess

log = structlog.get_logger(__name__)


def rollback_now(version: str, reason: str) -> Rollback:
    """The record of a rollback that happens now."""
    return Rollback(version=version, at=f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}", reason=reason)


class FailedVersions:
    """Failed versions that may not be marked in the registry yet.

    Args:
        registry: takes the marks.
    """

    def __init__(self, registry: RegistryProcess) -> None:
        self._registry = registry
        self._unmarked: dict[str, Rollback] = {}
        self._unannounced: dict[str, Rollback] = {}
        self.reported: dict[str, Rollback] = {}
        """Rollbacks by other workers, which also mark them."""

    @property
    def pending(self) -> dict[str, Rollback]:
        """The rollbacks of this worker and of others, by version."""
        return self.reported | self._unmarked

    def note(self, reasons: Mapping[str, str]) -> None:
        """Add versions that have failed here, to be marked and announced."""
        rollbacks = {version: rollback_now(version, reason) for version, reason in reasons.items()}
        self._unmarked |= rollbacks
        self._unannounced |= rollbacks

    def reason(self, version: str) -> str | None:
        """Why a version failed; None if it did not, or if that is left to the registry."""
        rollback = self.pending.get(version)
        return None if rollback is None else rollback.reason

    def to_announce(self) -> list[Rollback]:
        """What other workers must be told: each rollback once, and then for as long as the registry lacks its mark."""
        due, self._unannounced = self._unannounced | self._unmarked, {}
        return list(due.values())

    async def mark(self) -> None:
        """Mark the versions in the registry; those it does not accept are retried at the next call."""
        for version, rollback in list(self._unmarked.items()):
            try:
                await asyncio.to_thread(self._registry.mark_failed, version, rollback.reason, rollback.at)
            except ModelRejected as error:  # Deleted there, so nothing can serve it any more.
                log.info("model.failed_version_gone", version=version, reason=error.reason)
            except HeimdallError as error:
                log.warning("model.rollback_incomplete", version=version, error=str(error))
                continue
            self._unmarked.pop(version, None)

    def marked(self, view: RegistryView) -> RegistryView:
        """The registry's view, with the marks that are missing there."""
        records = dict(view.records)
        for version, rollback in self.pending.items():
            if version in records:
                marks = {FAILED_TAG: rollback.reason}
                records[version] = replace(records[version], tags=records[version].tags | marks)
        return replace(view, records=records)
