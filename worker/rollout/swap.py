"""Keep the versions that serve in line with the registry, one change at a time.

If a change fails, the previous versions keep serving.
"""

import asyncio
import random
from collections.abc import Callable
from dataclasses import replace
from typing import Final, NoReturn

import structlog
from tenacity import AsyncRetrying, retry_if_result, wait_random_exponential

from heimdall.errors import HeimdallError, ModelRejected
from heimdall.wire.control import Rollback
from worker.errors import Unavailable
from worker.rollout.failures import FailedVersions
from worker.rollout.plan import (
    PRODUCTION,
    Rollout,
    VersionRecord,
    describe,
    plan_rollout,
    planned_parts,
    rollbacks_in,
    version_before,
)
from worker.rollout.version_source import VersionSource
from worker.rollout.versions import Models, ModelVersion
from worker.telemetry.metrics import Metrics

log = structlog.get_logger(__name__)

Refused = list[tuple[VersionRecord, HeimdallError]]
"""Versions that cannot serve, with the reason."""

MAX_BACKOFF_S: Final = 30.0
_SPREAD: Final = (0.5, 1.5)
"""Random factor on the polling interval, so that workers do not all poll at once."""


class Installer:
    """Changes the versions that serve. One call at a time.

    Args:
        models: holds the versions that serve.
        failures: versions that must not return.
    """

    def __init__(self, source: VersionSource, models: Models, failures: FailedVersions) -> None:
        self._source = source
        self._models = models
        self._failures = failures
        self._remembered: Rollout[VersionRecord] | None = None
        self.at_fault = False
        """Whether production has failed, and no other roll-out was installed since. The next may be equal to it."""

    async def install(self, plan: Rollout[VersionRecord]) -> Refused:
        """Load new versions, and let them serve.

        Returns:
            The canary and shadow that cannot serve, with the reason.

        Raises:
            ModelRejected, Unavailable: production cannot be loaded; see `VersionSource.version`.
            OSError: the disk does not accept the record. The versions serve.
        """
        failed: Refused = []
        primary = await self._source.version(plan.primary, self._models.current)
        optional = [await self._optional(plan.canary, failed), await self._optional(plan.shadow, failed)]
        # Loading takes up to minutes. A version that failed meanwhile would return with a plan made before.
        if (reason := self._failures.reason(primary.label)) is not None:
            raise ModelRejected(f"version {primary.label} of production failed during the change: {reason}")
        if self.at_fault:  # If the same version gets another chance, its old failures no longer count.
            primary = replace(primary)
        canary, shadow = (one if one and self._failures.reason(one.label) is None else None for one in optional)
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

    async def _optional(self, record: VersionRecord | None, failed: Refused) -> ModelVersion | None:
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
            await asyncio.to_thread(self._source.cache.remember, served)
            self._remembered = served

    async def _last_known(self) -> Rollout[VersionRecord] | None:
        try:
            return await asyncio.to_thread(self._source.cache.last_known)
        except Unavailable as error:
            log.warning("model.no_last_known", error=str(error))
            return None


class Swapper:
    """Changes the versions that serve.

    Args:
        models: holds the versions that serve.
        on_changed: called after each look at the registry with who paused the fleet, or None.
    """

    def __init__(
        self,
        source: VersionSource,
        models: Models,
        metrics: Metrics,
        on_changed: Callable[[str | None], None],
    ) -> None:
        self._source = source
        self._models = models
        self.failures = FailedVersions(source.registry)
        self._installer = Installer(source, models, self.failures)
        self._metrics = metrics
        self._on_changed = on_changed
        self._one_at_a_time = asyncio.Lock()
        self._named: dict[str, str] | None = None
        self._rolled_back: dict[str, Rollback] = {}
        self._previous: VersionRecord | None = None
        self._restart_s = 0.0
        self.trouble = ""
        """Why the last look at the registry failed; empty if it succeeded."""

    @property
    def named(self) -> dict[str, str] | None:
        """Role → version named by the registry at the last look; None before the first."""
        return self._named

    @property
    def rollbacks(self) -> list[Rollback]:
        """The versions that have an alias, but were rolled back."""
        return list((self.failures.pending | self._rolled_back).values())

    @property
    def at_fault(self) -> bool:
        """Whether production has failed, and nothing has taken its place."""
        return self._installer.at_fault

    def close(self) -> None:
        """Cancel waiting registry calls and proofs."""
        self._source.close()

    async def first(self, interval: float = 0.0) -> None:
        """Load the first versions, retrying until one serves. Uses the last known roll-out if the registry is down.

        It also does if the registry names no production, but did at the last poll; they are `interval` seconds apart.
        """
        self._restart_s = _SPREAD[1] * interval
        wait = wait_random_exponential(multiplier=1.0, max=MAX_BACKOFF_S)
        await AsyncRetrying(wait=wait, retry=retry_if_result(lambda serves: not serves))(self._try_first)

    async def _try_first(self) -> bool:
        try:
            await self.sync()
        except Unavailable:
            if self._models.current is None:  # Otherwise it is loaded; only writing the state file failed.
                async with self._one_at_a_time:
                    await self._stay_paused()
                    await self._installer.install_last_known()
        except ModelRejected:
            pass  # Logged; the registry must be corrected.
        return self._models.current is not None

    async def _stay_paused(self) -> None:
        """Keep to the fleet's last known pause while the registry has not answered since the start."""
        if self._named is None and (seen := await asyncio.to_thread(self._source.registry.last_view)) is not None:
            self._on_changed(seen.paused)

    async def poll(self, interval: float) -> None:
        """Read the registry regularly, so that a worker that missed a command converges, too."""
        while True:
            await asyncio.sleep(random.uniform(*_SPREAD) * interval)  # noqa: S311 - no secret
            try:
                await self.sync(again=False)
            except HeimdallError:
                continue  # Logged; the current versions keep serving.

    async def sync(self, expect: str | None = None, *, again: bool = True) -> str:
        """Read the registry, and serve the versions it names.

        Args:
            expect: the production version that the caller expects.
            again: retry versions that were refused before, or that other workers have reported as failed.

        Returns:
            A description of what serves.

        Raises:
            ModelRejected: a version was refused; its predecessor keeps serving, and the other versions changed.
            Unavailable: the registry does not answer; the current versions keep serving.
        """
        async with self._one_at_a_time:
            if again:
                self._source.forget_refusals()
                self.failures.reported.clear()  # An operator may have removed the mark.
            try:
                done = await self._sync(expect)
            except (ModelRejected, Unavailable) as error:
                self._note_failure(error)
                log.warning("model.swap_failed", error=str(error))
                raise
            except OSError as error:
                self._note_failure(error)
                log.warning("model.swap_failed", error=str(error))
                raise Unavailable(f"the model's files cannot be stored: {error}") from error
            except Exception as error:  # A bug; the current versions keep serving.
                self._note_failure(error)
                log.exception("model.swap_failed", error=str(error))
                raise Unavailable(f"reading the registry failed unexpectedly: {error!r}") from error
            else:
                self.trouble = ""
                return done
            finally:
                self._source.release(at_once=again)
                known = self._named is not None  # Not if the registry has been away since the start.
                self._metrics.registry_differs.set(known and self._named != _served(self._models.current))

    async def prove(self, version: str) -> str:
        """Load a version, and keep it ready for its promotion; what serves stays. See `VersionSource.release`.

        Raises:
            ModelRejected: it was refused, or does not exist.
            Unavailable: the registry or its files are not available now.
        """
        async with self._one_at_a_time:
            self._source.forget_refusals()
            record = await asyncio.to_thread(self._source.registry.find, version)
            await self._source.prepare(replace(record, alias=PRODUCTION), self._models.current)
        return f"version {version} is proven and ready"

    async def load_previous(self) -> ModelVersion | None:
        """Load the version that would take over from production; None if there is none, or it cannot be loaded."""
        if self._previous is None:  # Jobs wait for this answer, so do not queue behind a slow registry for it.
            return None
        async with self._one_at_a_time:
            try:
                return await self._source.prepare(self._previous, self._models.current) if self._previous else None
            except (HeimdallError, OSError) as error:
                log.warning("model.previous_unavailable", error=str(error))
                self._previous = None  # Until the registry has answered again.
                return None

    async def fail(self, version: ModelVersion, reason: str) -> None:
        """Mark a version as rolled back, and serve the versions that remain.

        A canary stops serving here at once. If the registry does not answer, it is marked later.
        """
        self._installer.drop(version)
        log.error("model.failed", name=version.record.name, version=version.label, reason=reason)
        self._metrics.rollbacks.labels(version.record.alias).inc()
        self.failures.note({version.record.version: reason})
        try:
            await self.sync()
        except HeimdallError as error:
            log.warning("model.rollback_incomplete", version=version.label, error=str(error))

    def _note_failure(self, error: Exception) -> None:
        self.trouble = str(error)
        self._metrics.swaps.labels("failed").inc()

    async def _mark_failures(self) -> None:
        self._rolled_back |= self.failures.pending  # They stay visible until the next look shows their marks.
        await self.failures.mark()

    async def _sync(self, expect: str | None) -> str:
        await self._mark_failures()
        view = await asyncio.to_thread(self._source.registry.view)
        self._on_changed(view.paused)
        self._rolled_back = {rollback.version: rollback for rollback in rollbacks_in(view)}
        self._named = planned_parts(view) or dict(view.aliases)
        self._previous = version_before(self.failures.marked(view))
        cache = self._source.cache
        gone = self._models.current is None and view.aliases.get(PRODUCTION) not in view.records
        if gone and await asyncio.to_thread(cache.confirmed_within, self._restart_s):
            await self._installer.install_last_known()  # A quick restart serves on, as the running workers do.
        plan = plan_rollout(self.failures.marked(view))
        if expect is not None and plan.primary.version != expect:
            raise ModelRejected(f"the registry names version {plan.primary.version} for production, not {expect}")
        before = self._models.current
        try:
            failed = await self._installer.install(plan)
        except ModelRejected:
            if before is None:  # Running workers keep their version; a starting one must not be an outage.
                await self._installer.install_last_known(otherwise=version_before(view))
            raise
        await asyncio.to_thread(cache.confirm)
        if failed:
            await self._raise_refused(failed)
        if self._models.current is before:  # With `expect`, a poll may have made the change that the caller ordered.
            return describe(plan) if expect else f"version {plan.primary.version} is already serving"
        self._metrics.swaps.labels("succeeded").inc()
        self._metrics.up_reloads.inc()
        return describe(plan)

    async def _raise_refused(self, failed: Refused) -> NoReturn:
        """Mark a refused canary or shadow, and raise its error. Production serves."""
        refused = {record.version: str(error) for record, error in failed if isinstance(error, ModelRejected)}
        self.failures.note(refused)
        await self._mark_failures()
        text = "; ".join(f"{record.alias} version {record.version}: {error}" for record, error in failed)
        raise ModelRejected(text) if refused else Unavailable(text)


def _served(rollout: Rollout[ModelVersion] | None) -> dict[str, str] | None:
    return {part: version.label for part, version in rollout.parts.items()} if rollout else None
