"""Test of an MLflow server that stores its model files in S3, as most installations do."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from heimdall.inference.model.files import file_digest
from tests.chaos.passages import through
from tests.support.checkout import ROOT
from tests.support.mlflow_server import mlflow_server
from tests.support.object_store import ObjectStore, object_store
from worker.rollout.registry.client import Registry

MODEL = ROOT / "examples/models/torino-timing.onnx"
SLOW_S = 8.0
"""Seconds that a model transfer between MLflow and S3 takes. This exceeds the usual response timeout."""
pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]


@pytest.fixture
def store(tmp_path: Path) -> Iterator[ObjectStore]:
    """Start an S3 server with an empty bucket."""
    with object_store(tmp_path) as server:
        server.make_bucket("models")
        yield server


def test_large_model_can_be_registered_and_downloaded_with_slow_s3(store: ObjectStore, tmp_path: Path) -> None:
    """A download through MLflow succeeds although MLflow sends nothing until it has the whole file from S3."""
    with through(store.url) as (network, slow_url):
        network.bytes_per_s = MODEL.stat().st_size / SLOW_S
        with mlflow_server(tmp_path, "s3://models", ObjectStore(slow_url).env) as url:
            registry = Registry(url, "heimdall")
            version = registry.register(MODEL, alias="production")
            with registry.download(registry.find(version=version)) as files:
                assert file_digest(files / "model.onnx") == file_digest(MODEL)
    assert "presigned" not in (tmp_path / "mlflow.log").read_text(), "S3 was reached without the server"
