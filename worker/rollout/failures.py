"""Track rollbacks that are not yet recorded in the model registry."""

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
    """Return a rollback record with the current time."""
    return Rollback(version=version, at=f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}", reason=reason)


class FailedVersions:
    """Tracks failed model versions until their failure has been recorded in the registry.

    Args:
        registry: the registry in which the versions are tagged.
    """

    def __init__(self, registry: RegistryProcess) -> None:
        self._registry = registry
        self._unmarked: dict[str, Rollback] = {}
        self._unannounced: dict[str, Rollback] = {}
        self.reported: dict[str, Rollback] = {}
        """Rollbacks announced by other workers, keyed by version. Those workers update the registry themselves."""

    @property
    def pending(self) -> dict[str, Rollback]:
        """Rollbacks by any worker that might still be missing from the registry, keyed by model version."""
        return self.reported | self._unmarked

    def note(self, reasons: Mapping[str, str]) -> None:
        """Record versions that failed on this worker, to be tagged in the registry and announced to the fleet."""
        rollbacks = {version: rollback_now(version, reason) for version, reason in reasons.items()}
        self._unmarked |= rollbacks
        self._unannounced |= rollbacks

    def reason(self, version: str) -> str | None:
        """Return the reason for a version's pending rollback, or None if it has no pending rollback."""
        rollback = self.pending.get(version)
        return None if rollback is None else rollback.reason

    def to_announce(self) -> list[Rollback]:
        """Return the rollbacks to announce to other workers.

        Each rollback is returned at least once, and then repeatedly until it is recorded in the registry.
        """
        due, self._unannounced = self._unannounced | self._unmarked, {}
        return list(due.values())

    async def mark(self) -> None:
        """Tag the failed versions in the registry. If tagging fails, it is retried at the next call."""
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
        """Return a copy of the registry snapshot in which all pending rollbacks are tagged as failed."""
        records = dict(view.records)
        for version, rollback in self.pending.items():
            if version in records:
                marks = {FAILED_TAG: rollback.reason}
                records[version] = replace(records[version], tags=records[version].tags | marks)
        return replace(view, records=records)
