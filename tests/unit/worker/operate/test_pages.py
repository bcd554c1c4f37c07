import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import orjson
import pytest
from structlog.testing import capture_logs

from heimdall.wire.time import parse_datetime_ns
from tests.support.graphs import load
from tests.support.waiting import until
from worker.operate.pages import ServedModelPages, SharedPages
from worker.rollout.plan import Rollout
from worker.rollout.versions import Models
from worker.telemetry.metrics import Metrics
from worker.telemetry.performance import Performance


@pytest.fixture
def models():
    """Return a model holder with no versions loaded."""
    return Models(lambda _: None)


@pytest.fixture
def performance():
    """Latency statistics."""
    return Performance()


@pytest.fixture
def pages(models, performance):
    """Return the object that builds the `/model/*` endpoint responses."""
    return ServedModelPages(models, performance, Metrics(), lambda record: record.metrics)


def test_model_endpoints_are_empty_before_a_model_is_loaded(pages):
    """The endpoints return empty documents instead of errors."""
    assert pages.info() == {"model": None}
    assert pages.versions() == []
    assert pages.performance() == []


def test_min_samples_includes_the_chunk_that_measurements_need(pages, models, tmp_path):
    """A job of the stated length must not be refused as too short."""
    models.replace(Rollout(load(tmp_path, measurement={"chunk_s": 0.2})))
    assert pages.info()["min_samples"] == 9504  # 1 % short of a chunk.


def test_model_endpoints_describe_the_served_versions(pages, models, performance, tmp_path):
    """The endpoints show the production version's contract and model card, and statistics for every version."""
    first, second = tmp_path / "1", tmp_path / "2"
    first.mkdir()
    second.mkdir()
    models.replace(Rollout(load(first), canary=load(second, version="8"), canary_weight=5.0))
    performance.record("7", [0.25], 3)
    info = orjson.loads(orjson.dumps(pages.info()))
    assert info["model"].items() >= {"name": "heimdall", "version": "7", "alias": "production"}.items()
    assert info["model"]["mlflow_run_id"] == "r"
    assert (info["model"]["training_run_id"], info["model"]["source"]) == (None, None)
    assert info["model"]["providers"] == ["CPUExecutionProvider"]
    assert info["model"]["created_at"] == "2023-11-14T22:13:20.000000000Z"
    assert parse_datetime_ns(info["model"]["last_reloaded"]) == models.current.primary.loaded_ns
    assert info["model"]["training_samples"] == 12
    assert (info["sample_rate"], info["min_samples"], info["level"]) == (48_000.0, 160, "dbfs")
    assert info["card"]["licence"] == "none"
    top_level = {
        "name": "heimdall",
        "version": "7",
        "stage": "Production",
        "created_at": "2023-11-14T22:13:20.000000000Z",
        "mlflow_run_id": "r",
        "accuracy_meters": info["model"]["accuracy"],
        "training_samples": 12,
        "last_reloaded": info["model"]["last_reloaded"],
        "avg_latency_ms": 250.0,
        "inference_count": 3,
        "cache_hit_rate": 0.0,
    }
    assert {name: info[name] for name in top_level} == top_level
    assert [version["version"] for version in pages.versions()] == ["7", "8"]
    figures = orjson.loads(orjson.dumps(pages.performance()))
    assert [(f["inference_count"], f["latency_p50_ms"]) for f in figures] == [(3, 250.0), (0, None)]
    assert all(f["cache_hit_rate"] == 0 for f in figures)


async def test_unserialisable_model_info_is_logged_and_not_fatal(pages):
    """Model information that cannot be serialised as JSON is logged, and does not stop the worker.

    A model card may contain values that the JSON encoder rejects, such as a 70-bit integer.
    """
    pages = SimpleNamespace(versions=lambda: ["7"], report=pages.report, of_fleet=lambda _: {"card": 2**70})
    board = SimpleNamespace(exchange_reports=AsyncMock(return_value=[]))
    store = SimpleNamespace(up=True, explain=str)
    with capture_logs() as log:
        sharing = asyncio.create_task(SharedPages(pages, store, board, "localize").run())
        await until(lambda: log or sharing.done())
    assert ([line["event"] for line in log], sharing.cancel()) == (["store.pages_unshared"], True)
