"""Versions that failed on this worker, until the registry says so, too."""

import asyncio
from collections.abc import Mapping
from dataclasses import replace

import structlog

from heimdall.errors import HeimdallError, ModelRejected
from worker.rollout.plan import FAILED_TAG, RegistryView
from worker.rollout.registry.process import RegistryProcess

log = structlog.get_logger(__name__)


class Failures:
    """Failed versions that are not marked in the registry yet, with the reason.

    Args:
        registry: takes the marks.
    """

    def __init__(self, registry: RegistryProcess) -> None:
        self._registry = registry
        self._unmarked: dict[str, str] = {}

    def note(self, reasons: Mapping[str, str]) -> None:
        """Add failed versions, to be marked."""
        self._unmarked |= reasons

    def reason(self, version: str) -> str | None:
        """Why a version failed; None if it did not, or if the registry says so, too."""
        return self._unmarked.get(version)

    async def mark(self) -> None:
        """Mark the versions in the registry; those it does not accept are retried at the next call."""
        for version, reason in list(self._unmarked.items()):
            try:
                await asyncio.to_thread(self._registry.mark_failed, version, reason)
            except ModelRejected as error:  # Deleted there, so nothing can serve it any more.
                log.info("model.failed_version_gone", version=version, reason=error.reason)
            except HeimdallError as error:
                log.warning("model.rollback_incomplete", version=version, error=str(error))
                continue
            self._unmarked.pop(version, None)

    def marked(self, view: RegistryView) -> RegistryView:
        """The registry's view, with the marks that are missing there."""
        records = {
            version: replace(record, tags=record.tags | {FAILED_TAG: self._unmarked[version]})
            if version in self._unmarked
            else record
            for version, record in view.records.items()
        }
        return replace(view, records=records)
