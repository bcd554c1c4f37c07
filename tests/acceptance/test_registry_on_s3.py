"""An MLflow server that keeps the files of models in S3, as most do."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from heimdall.model.files import file_digest
from tests.chaos.passages import through
from tests.support.mlflow_server import ROOT, mlflow_server
from tests.support.object_store import ObjectStore, object_store
from worker.rollout.registry.client import Registry

MODEL = ROOT / "examples/models/torino-timing.onnx"
SLOW_S = 8.0
"""Time for the model between the server and its store: longer than a worker waits for other responses."""
pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]


@pytest.fixture
def store(tmp_path: Path) -> Iterator[ObjectStore]:
    """An S3 server with an empty bucket."""
    with object_store(tmp_path) as it:
        it.make_bucket("models")
        yield it


def test_a_large_model_on_a_slow_store(store: ObjectStore, tmp_path: Path) -> None:
    """It is registered and downloaded through the server, which sends nothing before it has the whole file."""
    with through(store.url) as (network, slow_url):
        network.bytes_per_s = MODEL.stat().st_size / SLOW_S
        with mlflow_server(tmp_path, "s3://models", ObjectStore(slow_url).env) as url:
            registry = Registry(url, "heimdall")
            version = registry.register(MODEL)
            with registry.download(registry.find(version=version)) as files:
                assert file_digest(files / "model.onnx") == file_digest(MODEL)
    assert "presigned" not in (tmp_path / "mlflow.log").read_text(), "S3 was reached without the server"
