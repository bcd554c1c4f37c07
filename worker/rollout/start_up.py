"""What a starting worker serves if the registry's versions are not to be had.

A running worker keeps the versions that it has. A starting one has none, and would make a restart an outage.
"""

import asyncio

import structlog

from heimdall.errors import HeimdallError
from worker.rollout.installer import Installer
from worker.rollout.load.version_source import VersionSource
from worker.rollout.plan import PRODUCTION, RegistryView, Rollout, VersionRecord, planned_parts, version_before
from worker.rollout.versions import Models
from worker.runtime.errors import Unavailable

log = structlog.get_logger(__name__)


class StartUp:
    """Installs earlier versions in a worker that has none. Calls must not overlap with others of the installer.

    Args:
        restart_window_s: for how long after a worker last saw its versions in the registry they may outlive the alias.
    """

    def __init__(self, source: VersionSource, installer: Installer, models: Models, restart_window_s: float) -> None:
        self._source = source
        self._installer = installer
        self._models = models
        self._restart_window_s = restart_window_s

    async def serve_saved(self) -> None:
        """Serve the versions that were last saved to disk."""
        if self._models.current is not None:
            return
        try:
            saved = await asyncio.to_thread(self._source.cache.last_known)
        except Unavailable as error:
            log.warning("model.no_last_known", error=str(error))
        else:
            await self._install(saved)

    async def serve_earlier(self, view: RegistryView) -> None:
        """Serve what running workers serve, as the registry names no production version that can be loaded."""
        if view.aliases.get(PRODUCTION) not in view.records:  # That may be meant, so only a quick restart goes on.
            if await asyncio.to_thread(self._source.cache.confirmed_within, self._restart_window_s):
                await self.serve_saved()
            return
        if planned_parts(view):  # Otherwise production has failed, and may be the very version that is on disk.
            await self.serve_saved()
        if self._models.current is None and (predecessor := await self._predecessor(view)) is not None:
            await self._install(Rollout(predecessor))

    async def _predecessor(self, view: RegistryView) -> VersionRecord | None:
        """Return the version before production. The registry does not name it if the alias was moved in MLflow."""
        registry = self._source.registry
        try:
            return version_before(view) or await asyncio.to_thread(registry.last_served, view.aliases[PRODUCTION])
        except HeimdallError as error:
            log.warning("model.no_last_known", error=str(error))
            return None

    async def _install(self, plan: Rollout[VersionRecord]) -> None:
        try:
            failed = await self._installer.install(plan)
        except (HeimdallError, OSError) as error:
            log.warning("model.no_last_known", version=plan.primary.version, error=str(error))
        else:
            refused = {record.version: str(error) for record, error in failed}
            log.warning("model.serving_last_known", version=plan.primary.version, refused=refused)
