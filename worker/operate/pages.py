"""The content of `/model/info`, `/model/versions` and `/model/performance`."""

import asyncio
from contextlib import suppress
from typing import Any, Final

import orjson
import structlog

from heimdall.wire.time import format_datetime_ns
from heimdall.wire.urls import MODEL_PAGES_KEY
from worker.operate.http import Pages
from worker.rollout.plan import SOURCE_TAG, TRAINING_RUN_TAG
from worker.rollout.versions import Models, ModelVersion
from worker.store.connection import StoreConnection
from worker.telemetry.metrics import Metrics
from worker.telemetry.performance import Performance

log = structlog.get_logger(__name__)

INFO: Final = "/model/info"
VERSIONS: Final = "/model/versions"
PERFORMANCE: Final = "/model/performance"
SNAPSHOT: Final = "/share/metrics"
"""Metrics of one of several processes, to be merged."""
LATENCIES: Final = "/share/latencies"
TRUTHS: Final = "/share/truths"
_SHARED_INTERVAL_S: Final = 2.0
_SHARED_TTL_S: Final = 10


class ServedModelPages:
    """The model pages, computed at each request.

    Args:
        models: the model versions that serve.
        metrics: provides the cache's hit rate.
    """

    def __init__(self, models: Models, performance: Performance, metrics: Metrics) -> None:
        self._models = models
        self._performance = performance
        self._metrics = metrics

    def by_path(self) -> Pages:
        """All pages by their path."""
        return {INFO: self.info, VERSIONS: self.versions, PERFORMANCE: self.performance}

    def info(self) -> dict[str, Any]:
        """The production version with its figures, contract and model card; null if none serves."""
        rollout = self._models.current
        if rollout is None:
            return {"model": None}
        contract = rollout.primary.model.contract
        model = self._describe(rollout.primary)
        return {
            "model": model,
            **{name: model[name] for name in ("stage", "accuracy_meters")},
            **self._figures(rollout.primary),
            "sample_rate": contract.sample_rate,
            "min_samples": contract.required_samples,
            "receivers": contract.receivers.model_dump(mode="json"),
            "area": contract.area,
            "level": contract.level,
            "card": contract.card,
        }

    def versions(self) -> list[dict[str, Any]]:
        """All versions that serve, production first."""
        rollout = self._models.current
        return [self._describe(version) for version in rollout.versions] if rollout else []

    def performance(self) -> list[dict[str, Any]]:
        """All versions that serve, with their figures."""
        rollout = self._models.current
        return [self._describe(version) | self._figures(version) for version in (rollout.versions if rollout else ())]

    def _figures(self, version: ModelVersion) -> dict[str, Any]:
        hit_rate = round(self._metrics.cache_hit_rate, 4)
        return self._performance.summary(version.label) | {"cache_hit_rate": hit_rate}

    @staticmethod
    def _describe(version: ModelVersion) -> dict[str, Any]:
        record, card = version.record, version.model.contract.card
        accuracy_m = card.get("accuracy_m", record.metrics.get("accuracy_m"))
        reference = version.reference()
        return {
            **reference,
            "stage": reference["alias"].capitalize(),  # The spelling of MLflow's stages.
            "created_at": format_datetime_ns(record.created_ms * 1_000_000),
            "mlflow_run_id": record.run_id,
            "training_run_id": record.tags.get(TRAINING_RUN_TAG),
            "source": record.tags.get(SOURCE_TAG),
            "accuracy": accuracy_m,
            "accuracy_meters": accuracy_m,
            "training_samples": card.get("training_samples", record.metrics.get("training_samples")),
            "providers": version.model.session.providers,
            "last_reloaded": format_datetime_ns(version.loaded_ns),
        }


class SharedPages:
    """Keeps the model pages in Redis, where the gateway reads them. Of several workers, the last to write is shown.

    Args:
        pages: the pages of this worker.
    """

    def __init__(self, pages: ServedModelPages, store: StoreConnection) -> None:
        self._pages = pages
        self._store = store
        self._due = asyncio.Event()

    def refresh(self) -> None:
        """Write the pages now, without waiting for the interval."""
        self._due.set()

    async def run(self) -> None:
        """Write the pages while a version serves, until cancelled. A failure concerns no job, and is logged once."""
        warned = False
        while True:
            self._due.clear()
            if self._store.up and self._pages.versions():
                try:
                    document = orjson.dumps({path: page() for path, page in self._pages.by_path().items()})
                    await self._store.commands.execute("SET", MODEL_PAGES_KEY, document, "EX", _SHARED_TTL_S)
                except Exception as error:  # Also a model's card that cannot be written: it must not end the worker.
                    if not warned:
                        log.warning("store.pages_unshared", error=self._store.explain(error))
                    warned = True
            with suppress(TimeoutError):
                async with asyncio.timeout(_SHARED_INTERVAL_S):
                    await self._due.wait()
