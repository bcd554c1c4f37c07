"""Load the versions of a planned roll-out, and put them into service."""

import asyncio
from dataclasses import replace

import structlog

from heimdall.errors import HeimdallError, ModelRejected
from worker.rollout.failures import FailedVersions
from worker.rollout.load.version_source import VersionSource
from worker.rollout.plan import Rollout, VersionRecord, describe
from worker.rollout.versions import Models, ModelVersion

log = structlog.get_logger(__name__)

Refused = list[tuple[VersionRecord, HeimdallError]]
"""Versions that could not be loaded, each with its error."""


class Installer:
    """Loads the versions of a planned rollout and puts them into service. Calls must not overlap.

    Args:
        models: holds the serving versions.
        failures: failed versions, which must not be installed again.
    """

    def __init__(self, source: VersionSource, models: Models, failures: FailedVersions) -> None:
        self._source = source
        self._models = models
        self._failures = failures
        self._remembered: Rollout[VersionRecord] | None = None
        self.at_fault = False
        """Whether the production model has failed and is still waiting to be replaced.

        While this is True, the next set of model versions is installed even if it equals the current set.
        """

    async def install(self, plan: Rollout[VersionRecord]) -> Refused:
        """Load the versions of a planned rollout, and make them the serving versions.

        Returns:
            Any canary or shadow that failed to load, with its error.

        Raises:
            ModelRejected, Unavailable: production cannot be loaded; see `VersionSource.version`.
            OSError: the rollout cannot be saved to disk. The versions are serving nevertheless.
        """
        failed: Refused = []
        primary = await self._source.version(plan.primary, self._models.current)
        optional = [await self._load_optional(record, primary, failed) for record in (plan.canary, plan.shadow)]
        # Loading can take minutes. The plan must not reinstate a version that has failed in the meantime.
        if (reason := self._failures.pending_reason(primary.label)) is not None:
            raise ModelRejected(f"the production version {primary.label} failed during the change: {reason}")
        if self.at_fault:  # Failures are counted per object, so a copy gives a retried version a clean record.
            primary = replace(primary)
        canary, shadow = (
            version if version and self._failures.pending_reason(version.label) is None else None
            for version in optional
        )
        rollout = plan.with_versions(primary, canary, shadow)
        served = plan.with_versions(
            _saved(plan.primary, primary),
            _saved(plan.canary, canary) if plan.canary and canary else None,
            _saved(plan.shadow, shadow) if plan.shadow and shadow else None,
        )
        if self.at_fault or self._models.current != rollout:
            self.at_fault = False
            self._models.replace(rollout)
            log.info("model.serving", rollout=describe(served), digest=primary.digest)
        await self._remember(served)
        return failed

    def drop(self, version: ModelVersion) -> None:
        """Remove a failed canary or shadow from service.

        A failed production version is only flagged, and stays in place until the next rollout is installed.
        """
        self._models.drop(version)
        current = self._models.current
        if current is not None and current.primary is version:
            self.at_fault = True

    async def _load_optional(
        self, record: VersionRecord | None, primary: ModelVersion, failed: Refused
    ) -> ModelVersion | None:
        """Load a canary or shadow version. On failure, append the error to `failed` and return None."""
        if record is None:
            return None
        try:
            return await self._source.version(record, self._models.current, primary)
        except HeimdallError as error:
            failed.append((record, error))
            return None

    async def _remember(self, served: Rollout[VersionRecord]) -> None:
        """Save the current set of model versions to disk, unless the saved copy is up to date.

        The saved copy can be outdated even without a model swap, if an earlier write failed or a canary model was
        removed.
        """
        if self._remembered != served:
            await asyncio.to_thread(self._source.cache.remember, served)
            self._remembered = served


def _saved(planned: VersionRecord, loaded: ModelVersion) -> VersionRecord:
    """Return the record to save: the planned one, whose tags are current, unless loading has only now completed it."""
    return loaded.record if planned.digest is None else planned
