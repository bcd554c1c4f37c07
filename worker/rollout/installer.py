"""Load the versions of a roll-out, let them serve, and keep a record for the next start."""

import asyncio
from dataclasses import replace

import structlog

from heimdall.errors import HeimdallError, ModelRejected
from worker.errors import Unavailable
from worker.rollout.failures import Failures
from worker.rollout.plan import Rollout, VersionRecord, describe
from worker.rollout.version_source import VersionSource
from worker.rollout.versions import Models, ModelVersion

log = structlog.get_logger(__name__)

Failed = list[tuple[VersionRecord, HeimdallError]]
"""Versions that cannot serve, with the reason."""


class Installer:
    """Changes the versions that serve. One call at a time.

    Args:
        source: of versions.
        models: holds the versions that serve.
        failures: versions that must not return.
    """

    def __init__(self, source: VersionSource, models: Models, failures: Failures) -> None:
        self._source = source
        self._models = models
        self._failures = failures
        self._remembered: Rollout[VersionRecord] | None = None
        self.at_fault = False
        """Whether production has failed, and no other roll-out was installed since. The next may be equal to it."""

    async def install(self, plan: Rollout[VersionRecord]) -> Failed:
        """Load new versions, and let them serve.

        Returns:
            The canary and shadow that cannot serve, with the reason.

        Raises:
            ModelRejected, Unavailable: production cannot be loaded; see `VersionSource.version`.
            OSError: the disk does not accept the record. The versions serve.
        """
        failed: Failed = []
        primary = await self._source.version(plan.primary, self._models.current)
        trials = [await self._optional(plan.canary, failed), await self._optional(plan.shadow, failed)]
        # Loading takes up to minutes. A version that failed meanwhile would return with a plan made before.
        if (reason := self._failures.reason(primary.label)) is not None:
            raise ModelRejected(f"version {primary.label} of production failed during the change: {reason}")
        if self.at_fault:  # If the same version gets another chance, its old failures no longer count.
            primary = replace(primary)
        canary, shadow = (one if one and self._failures.reason(one.label) is None else None for one in trials)
        rollout = Rollout(primary, canary, plan.canary_weight if canary else 0.0, shadow)
        served = Rollout(
            plan.primary, plan.canary if canary else None, rollout.canary_weight, plan.shadow if shadow else None
        )
        if self.at_fault or self._models.current != rollout:
            self.at_fault = False
            self._models.replace(rollout)
            log.info("model.serving", rollout=describe(served), digest=primary.digest)
        await self._remember(served)
        return failed

    async def install_last_known(self, *, otherwise: VersionRecord | None = None) -> None:
        """At start, install what served last, or else one other version, because those of the registry cannot serve."""
        for plan in (await self._last_known(), Rollout(otherwise) if otherwise else None):
            if plan is None:
                continue
            try:
                failed = await self.install(plan)
            except (HeimdallError, OSError) as error:
                log.warning("model.no_last_known", version=plan.primary.version, error=str(error))
            else:
                refused = {record.version: str(error) for record, error in failed}
                log.warning("model.serving_last_known", version=plan.primary.version, refused=refused)
            if self._models.current is not None:  # Even if it could not be kept for the next start.
                return

    def drop(self, version: ModelVersion) -> None:
        """Stop serving a failed canary or shadow. Failed production stays until the next roll-out is installed."""
        self._models.drop(version)
        current = self._models.current
        self.at_fault = self.at_fault or (current is not None and current.primary is version)

    async def _optional(self, record: VersionRecord | None, failed: Failed) -> ModelVersion | None:
        """Load a canary or shadow; a failure does not affect production."""
        try:
            return None if record is None else await self._source.version(record, self._models.current)
        except HeimdallError as error:
            assert record is not None
            failed.append((record, error))
            return None

    async def _remember(self, served: Rollout[VersionRecord]) -> None:
        """Keep a record of what serves, also if it is older: the disk may have been full, or a canary has failed."""
        if self._remembered != served:
            await asyncio.to_thread(self._source.library.remember, served)
            self._remembered = served

    async def _last_known(self) -> Rollout[VersionRecord] | None:
        try:
            return await asyncio.to_thread(self._source.library.last_known)
        except Unavailable as error:
            log.warning("model.no_last_known", error=str(error))
            return None
