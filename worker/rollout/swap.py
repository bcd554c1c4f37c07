"""Hot-swap the serving model versions to match the registry, one change at a time.

If a change fails, the previous versions keep serving.
"""

import asyncio
import random
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Final, NoReturn

import structlog
from tenacity import AsyncRetrying, retry_if_result, wait_random_exponential

from heimdall.errors import HeimdallError, ModelRejected
from worker.rollout.failures import FailedVersions
from worker.rollout.installer import Installer, Refused
from worker.rollout.load.version_source import VersionSource
from worker.rollout.plan import (
    FAILED_TAG,
    LOADED_TAG,
    PRODUCTION,
    RegistryView,
    Rollout,
    VersionRecord,
    describe,
    plan_rollout,
    planned_parts,
    version_before,
)
from worker.rollout.start_up import StartUp
from worker.rollout.versions import Models, ModelVersion
from worker.runtime.errors import Unavailable
from worker.telemetry.metrics import Metrics

log = structlog.get_logger(__name__)

MAX_BACKOFF_S: Final = 30.0
_SPREAD: Final = (0.5, 1.5)
"""Range of the random factor applied to the polling interval, so that workers do not all poll at once."""


class Swapper:
    """Keeps the serving model versions in sync with the registry, and carries out rollbacks.

    Args:
        models: holds the serving versions.
        on_changed: called after each registry poll with who paused the fleet, or None if it is not paused.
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
        self._lock = asyncio.Lock()
        self._named: dict[str, str] | None = None
        self._previous: VersionRecord | None = None
        self._view: RegistryView | None = None  # As last read, with the rollbacks that it did not show yet.
        self._recorded: str | None = None  # The version of which the registry was last told that it serves.
        self.trouble = ""
        """Error message of the last synchronisation with the registry, or an empty string if it succeeded."""

    @property
    def named(self) -> dict[str, str] | None:
        """The model version for each role (production, canary, shadow), as last read from the registry.

        None until the registry has been read. A canary or shadow that was rolled back since then is left out, because
        the registry learns of a rollback only after the workers have dropped the version.
        """
        if self._named is None:
            return None
        failed = {rollback.version for rollback in self.failures.rollbacks}
        return {role: version for role, version in self._named.items() if role == PRODUCTION or version not in failed}

    @property
    def refusals(self) -> dict[str, str]:
        """Why this worker has not loaded a version that the registry names, keyed by version."""
        named = (self._named or {}).values()
        return {version: reason for version, reason in self._source.refusals.items() if version in named}

    @property
    def at_fault(self) -> bool:
        """Whether the production version has failed and has not been replaced yet."""
        return self._installer.at_fault

    def close(self) -> None:
        """Cancel any registry calls and model validations in progress."""
        self._source.close()

    async def first(self, interval: float = 0.0) -> None:
        """Load the initial model versions, retrying until a version is serving.

        If the registry's versions are not to be had, `StartUp` chooses others. `interval` is the polling interval in
        seconds.
        """
        with suppress(Unavailable):  # After a restart, the registry need not be told again what serves.
            saved = (await asyncio.to_thread(self._source.cache.last_known)).primary
            self._recorded = saved.version if LOADED_TAG in saved.tags else None
        start_up = StartUp(self._source, self._installer, self._models, restart_window_s=_SPREAD[1] * interval)
        wait = wait_random_exponential(multiplier=1.0, max=MAX_BACKOFF_S)
        await AsyncRetrying(wait=wait, retry=retry_if_result(lambda serves: not serves))(self._try_first, start_up)

    async def _try_first(self, start_up: StartUp) -> bool:
        try:
            await self.sync()
        except HeimdallError as error:  # Logged by `sync`.
            async with self._lock:
                await self._fall_back(start_up, error)
        return self._models.current is not None

    async def _fall_back(self, start_up: StartUp, error: HeimdallError) -> None:
        if self._models.current is not None:  # Only a canary, a shadow or the state file has failed.
            return
        if isinstance(error, Unavailable):
            await self._stay_paused()
            await start_up.serve_saved()
        # A version that was never validated has never served, whatever keeps this worker from loading it.
        if self._view is not None and (not isinstance(error, Unavailable) or _is_production_new(self._view)):
            await start_up.serve_earlier(self._view)

    async def _stay_paused(self) -> None:
        """Keep a restarted worker paused if the cached registry snapshot says that all workers are paused.

        The snapshot is used only if the registry has been unreachable since start-up.
        """
        if self._named is not None:
            return
        cached_view = await asyncio.to_thread(self._source.registry.last_view)
        if cached_view is not None:
            self._on_changed(cached_view.paused)

    async def poll(self, interval: float) -> None:
        """Poll the registry until cancelled, so that the worker catches up even if it misses a `reload` command."""
        while True:
            await asyncio.sleep(random.uniform(*_SPREAD) * interval)  # noqa: S311 - no secret
            try:
                await self.sync(again=False)
            except HeimdallError:
                continue  # Logged; the current versions keep serving.

    async def sync(self, expect: str | None = None, *, again: bool = True) -> str:
        """Read the registry, and switch to the versions that it specifies.

        Args:
            expect: the production version that the caller expects.
            again: retry versions that were refused before, or that other workers have reported as failed.

        Returns:
            A description of what serves, and of the stages and aliases that are passed over.

        Raises:
            ModelRejected: a version was rejected. Its predecessor keeps serving, and the other roles are updated.
            Unavailable: the registry does not answer; the current versions keep serving.
        """
        async with self._lock:
            if again:
                self._source.forget_refusals()
                self.failures.overrule_notices()
            try:
                description = await self._sync(expect)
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
                return description
            finally:
                self._source.release(at_once=again)
                registry_seen = self._named is not None  # False if it has been down since start-up.
                self._metrics.registry_differs.set(
                    registry_seen and self._named != _versions_by_role(self._models.current)
                )

    async def prove(self, version: str) -> str:
        """Validate and preload a version for an upcoming promotion, without changing the serving versions.

        The version stays loaded until `VersionSource.release` drops it.

        Raises:
            ModelRejected: it was refused, or does not exist.
            Unavailable: the registry or its files are not available now.
        """
        async with self._lock:
            self._source.forget_refusals()
            record = await asyncio.to_thread(self._source.registry.find, version)
            await self._source.prepare(replace(record, alias=PRODUCTION), self._models.current)
        return f"version {version} is validated and ready"

    async def load_previous(self) -> ModelVersion | None:
        """Load the version that a rollback would restore. Return None if there is none or it cannot be loaded."""
        if self._previous is None:  # Jobs wait for this answer, so do not queue behind a slow registry for it.
            return None
        async with self._lock:
            try:
                return await self._source.prepare(self._previous, self._models.current) if self._previous else None
            except (HeimdallError, OSError) as error:
                log.warning("model.previous_unavailable", error=str(error))
                self._previous = None  # Until the registry has answered again.
                return None

    async def fail(self, version: ModelVersion, reason: str) -> None:
        """Roll back a version: tag it as failed in the registry, and switch to the remaining versions.

        A canary stops serving on this worker immediately. If the registry is unreachable, the tag is written later.
        The registry is then read as for a `reload`, so that a predecessor that was refused gets another try.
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

    async def _sync(self, expect: str | None) -> str:
        view = await self._read_registry()
        plan = plan_rollout(view)
        _check_expectation(plan, expect)
        before = self._models.current
        failed = await self._installer.install(plan)
        await asyncio.to_thread(self._source.cache.confirm)
        if expect is None:  # Otherwise `heimdall ctl` may still undo the promotion. The next poll records it.
            await self._record_served(plan.primary.version)
        if failed:
            await self._raise_refused(failed)
        if has_changed := self._models.current is not before:
            self._metrics.swaps.labels("succeeded").inc()
            self._metrics.up_reloads.inc()
        # With `expect`, a poll may have made the change that the caller ordered.
        serving = describe(plan, is_new=has_changed or expect is not None)
        return "; ".join([serving, *_failed_production(view), *view.passed_over])

    async def _read_registry(self) -> RegistryView:
        """Read the registry, and take over its pause and its rollbacks. Return it with the pending rollbacks too."""
        await self.failures.tag()
        view = await asyncio.to_thread(self._source.registry.view)
        self._on_changed(view.paused)
        self._named = planned_parts(view) or dict(view.aliases)
        self._view = self.failures.reconcile(view)
        self._previous = version_before(self._view)
        return self._view

    async def _record_served(self, version: str) -> None:
        """Note in the registry that a version serves as production, so that starting workers can fall back to it.

        It is tried once for each change, because a worker may lack the permission.
        """
        if version == self._recorded:
            return
        self._recorded = version
        try:
            await asyncio.to_thread(self._source.registry.note_loaded, version)
        except HeimdallError as error:
            log.warning("model.not_recorded", version=version, error=str(error))

    async def _raise_refused(self, failed: Refused) -> NoReturn:
        """Raise an error that lists the canary or shadow versions that could not be loaded.

        Versions that did not pass validation are first tagged as failed in the registry. Those without a digest are
        not, because they may lack only a contract, and the mark would outlast the remedy.
        """
        refused = [(record, error) for record, error in failed if isinstance(error, ModelRejected)]
        self.failures.note({record.version: str(error) for record, error in refused if record.digest is not None})
        await self.failures.tag()
        text = "; ".join(f"{record.alias} version {record.version}: {error}" for record, error in failed)
        raise ModelRejected(text) if refused else Unavailable(text)


def _failed_production(view: RegistryView) -> list[str]:
    """Say why another version serves than the one that the registry names as production, if that is so."""
    named = view.records.get(view.aliases.get(PRODUCTION, ""))
    if named is None or not named.failed:
        return []
    cure = f"to serve it anyway, run `heimdall ctl promote {named.version} --force`"
    return [f"version {named.version} is named as production, but has failed ({named.tags[FAILED_TAG]}): {cure}"]


def _is_production_new(view: RegistryView) -> bool:
    production = view.records.get(view.aliases.get(PRODUCTION, ""))
    return production is not None and production.digest is None


def _check_expectation(plan: Rollout[VersionRecord], expect: str | None) -> None:
    if expect is not None and plan.primary.version != expect:
        raise ModelRejected(
            f"the command expects version {expect} in production, but the registry names version "
            f"{plan.primary.version}: check that the command and the worker use the same registry, and that "
            "nobody else has changed it"
        )


def _versions_by_role(rollout: Rollout[ModelVersion] | None) -> dict[str, str] | None:
    return {role: version.label for role, version in rollout.parts.items()} if rollout else None
