"""Keep the versions that serve in line with the registry, one change at a time.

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
from worker.errors import Unavailable
from worker.rollout.failures import Failures
from worker.rollout.installer import Failed, Installer
from worker.rollout.plan import PRODUCTION, Rollout, describe, plan_rollout, planned_parts, version_before
from worker.rollout.version_source import VersionSource
from worker.rollout.versions import Models, ModelVersion
from worker.telemetry.metrics import Metrics

log = structlog.get_logger(__name__)

MAX_BACKOFF_S: Final = 30.0
_SPREAD: Final = (0.5, 1.5)
"""Random factor on the polling interval, so that workers do not all poll at once."""


class Swapper:
    """Changes the versions that serve.

    Args:
        source: of versions.
        models: holds the versions that serve.
        metrics: counts swaps.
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
        self._failures = Failures(source.registry)
        self._installer = Installer(source, models, self._failures)
        self._metrics = metrics
        self._on_changed = on_changed
        self._one_at_a_time = asyncio.Lock()
        self._named: dict[str, str] | None = None
        self.trouble = ""
        """Why the last look at the registry failed; empty if it succeeded."""

    @property
    def named(self) -> dict[str, str] | None:
        """Role → version named by the registry at the last look; None before the first."""
        return self._named

    @property
    def at_fault(self) -> bool:
        """Whether production has failed, and nothing has taken its place."""
        return self._installer.at_fault

    def close(self) -> None:
        """Cancel waiting registry calls and proofs."""
        self._source.close()

    async def first(self, interval: float = 0.0) -> None:
        """Load the first versions, retrying until one serves. Uses the last known roll-out if the registry is down.

        If the registry confirmed the kept roll-out recently, it serves at once, and the registry is read afterwards.

        Args:
            interval: polling interval, seconds.
        """
        kept = await asyncio.to_thread(self._source.library.just_confirmed, _SPREAD[1] * interval)
        if kept is not None:
            async with self._one_at_a_time:
                with suppress(HeimdallError, OSError):  # The registry is read next in any case.
                    await self._installer.install(kept)
        wait = wait_random_exponential(multiplier=1.0, max=MAX_BACKOFF_S)
        await AsyncRetrying(wait=wait, retry=retry_if_result(lambda serves: not serves))(self._try_first)

    async def _try_first(self) -> bool:
        try:
            await self.sync()
        except Unavailable:
            if self._models.current is None:  # Otherwise it serves, and could only not be kept.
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
            again: retry versions that were refused before.

        Returns:
            A description of what serves.

        Raises:
            ModelRejected: a version was refused; its predecessor keeps serving, and the other versions changed.
            Unavailable: the registry does not answer; the current versions keep serving.
        """
        async with self._one_at_a_time:
            if again:
                self._source.forget_refusals()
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

    async def fail(self, version: ModelVersion, reason: str) -> None:
        """Mark a version as rolled back, and serve the versions that remain.

        A canary stops serving here at once. If the registry does not answer, it is marked later.
        """
        self._installer.drop(version)
        log.error("model.failed", name=version.record.name, version=version.label, reason=reason)
        self._metrics.rollbacks.labels(version.record.alias).inc()
        self._failures.note({version.record.version: reason})
        await asyncio.to_thread(self._source.library.confirm, stands=False)
        try:
            await self.sync()
        except HeimdallError as error:
            log.warning("model.rollback_incomplete", version=version.label, error=str(error))

    def _note_failure(self, error: Exception) -> None:
        self.trouble = str(error)
        self._metrics.swaps.labels("failed").inc()

    async def _sync(self, expect: str | None) -> str:
        await self._failures.mark()
        view = await asyncio.to_thread(self._source.registry.view)
        self._on_changed(view.paused)
        self._named = planned_parts(view) or dict(view.aliases)
        plan = plan_rollout(self._failures.marked(view))
        if expect is not None and plan.primary.version != expect:
            raise ModelRejected(f"the registry names version {plan.primary.version} for production, not {expect}")
        before = self._models.current
        try:
            failed = await self._installer.install(plan)
        except ModelRejected:
            if before is None:  # Running workers keep their version; a starting one must not be an outage.
                await self._installer.install_last_known(otherwise=version_before(view))
            raise
        await asyncio.to_thread(self._source.library.confirm, stands=view.paused is None)
        if failed:
            await self._tell(failed)
        if self._models.current is before:
            return f"version {plan.primary.version} is already serving"
        self._metrics.swaps.labels("succeeded").inc()
        self._metrics.up_reloads.inc()
        return describe(plan)

    async def _tell(self, failed: Failed) -> NoReturn:
        """Mark a refused canary or shadow, and raise its error. Production serves."""
        refused = {record.version: str(error) for record, error in failed if isinstance(error, ModelRejected)}
        self._failures.note(refused)
        await self._failures.mark()
        text = "; ".join(f"{record.alias} version {record.version}: {error}" for record, error in failed)
        raise ModelRejected(text) if refused else Unavailable(text)


def _served(rollout: Rollout[ModelVersion] | None) -> dict[str, str] | None:
    return {part: version.label for part, version in rollout.parts.items()} if rollout else None
