import pytest

from heimdall.errors import ModelRejected
from worker.rollout.registry.sources import check_source

REGISTRY = "http://mlflow:5000"


@pytest.mark.parametrize(
    "source",
    [
        "mlflow-artifacts:/1/abc/artifacts",
        "mlflow-artifacts://mlflow:5000/1/abc/artifacts",
        "s3://bucket/models/1",
        "gs://bucket/models",
        "wasbs://container@account/models",
        "file:///data/artifacts/1",
        "/data/artifacts/1",
        "http://mlflow:5000/api/2.0/mlflow-artifacts/artifacts/1",
    ],
)
def test_object_stores_local_files_and_the_registry_are_allowed(source):
    """A model may be downloaded from an object store, a local path or the registry's own server."""
    check_source(source, REGISTRY)


@pytest.mark.parametrize(
    ("source", "message"),
    [
        ("http://evil.example/model", "evil.example"),
        ("https://mlflow:5000/model", "mlflow"),
        ("http://mlflow:5001/model", "mlflow"),
        ("http://mlflow:5000@evil.example/model", "evil.example"),
        ("http://169.254.169.254/latest", "169.254"),
        ("mlflow-artifacts://evil.example/1", "evil.example"),
        ("mlflow-artifacts://mlflow:5001/1", "mlflow"),
        ("mlflow-artifacts://mlflow/1", "mlflow"),
        ("http://evil.example\\@mlflow:5000/model", "not a valid URL"),
        ("HTTP://evil.example/model", "evil.example"),
        ("ftp://evil.example/model", "scheme 'ftp'"),
        ("sftp://user:secret@evil.example/model", "scheme 'sftp'"),
        ("javascript:alert(1)", "scheme"),
        ("file:///data/../etc", "path contains"),
        ("s3://bucket/a/%2e%2e/b", "path contains"),
        ("mlflow-artifacts:/1/..\\..\\x", "path contains"),
        ("http://[evil", "not a valid URL"),
        ("http://mlflow:99999/x", "not a valid URL"),
    ],
)
def test_foreign_hosts_and_path_traversal_are_rejected(source, message):
    """Other web servers, unknown schemes and `..` segments are rejected without echoing a password."""
    with pytest.raises(ModelRejected, match=message) as refused:
        check_source(source, REGISTRY)
    assert "secret" not in refused.value.reason


def test_sqlite_registry_allows_no_http_source():
    """A registry without a server has no HTTP address that could be trusted."""
    with pytest.raises(ModelRejected):
        check_source("http://127.0.0.1:5000/x", "sqlite:///mlflow.db")
