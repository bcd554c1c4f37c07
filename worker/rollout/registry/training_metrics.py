"""Read the training metrics that `/model/info` shows, in the background.

MLflow may take long to send them, or refuse to. Neither may delay or fail a start or a promotion.
"""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

import structlog

from worker.rollout.plan import VersionRecord
from worker.rollout.registry.process import RegistryProcess

log = structlog.get_logger(__name__)

_INTERVAL_S: Final = 300.0
"""Time between readings while the serving versions stay the same. It is long, because a failed one may be costly."""


class TrainingMetrics:
    """Keeps the MLflow metrics of the versions that the registry last named."""

    def __init__(self, registry: RegistryProcess) -> None:
        self._registry = registry
        self._by_version: dict[str, dict[str, float]] = {}
        self._due = asyncio.Event()

    def of(self, record: VersionRecord) -> Mapping[str, float]:
        """Return a version's metrics. They may be empty until they have been read."""
        return self._by_version.get(record.version, record.metrics)

    def refresh(self) -> None:
        """Trigger a reading, after the serving versions have changed."""
        self._due.set()

    async def run(self) -> None:
        """Read the metrics after each `refresh`, and periodically, until cancelled. Failures are only logged."""
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(_INTERVAL_S):
                    await self._due.wait()
            self._due.clear()
            try:
                self._by_version |= await asyncio.to_thread(self._registry.metrics)
            except Exception as error:  # Also a bug: it must not end the worker.
                log.warning("model.metrics_unavailable", error=str(error))
