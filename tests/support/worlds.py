"""Fixtures that provide workers on real servers, either shared by a module or private to one test."""

import fcntl
import shutil
import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from heimdall_apps.stack.broker import BrokerServer
from heimdall_apps.stack.store import RedisServer
from tests.support.models import write_model
from tests.support.stack import fresh_database, fresh_vhost
from tests.support.station import STATE, Publisher, Station, publisher, station
from worker.config import Settings
from worker.factory import build_registry, load_options
from worker.rollout.load.model_cache import ModelCache
from worker.rollout.load.proof import load_proven
from worker.rollout.plan import plan_rollout
from worker.rollout.registry.client import Registry


@pytest.fixture(scope="session")
def registry_file(tmp_path_factory: pytest.TempPathFactory, worker_id: str) -> Path:
    """Return a model registry database in which version 1 is the production model.

    A pre-filled worker state directory lies next to the database. Both are created once for all test processes, because
    creating the tables and validating the model takes seconds.
    """
    base = tmp_path_factory.getbasetemp()
    directory = (base if worker_id == "master" else base.parent) / "registry"
    directory.mkdir(exist_ok=True)
    with (directory / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (directory / STATE).exists():
            uri = f"sqlite:///{directory}/mlflow.db"
            Registry(uri, "heimdall").register(write_model(directory / "model.onnx"), alias="production")
            _keep_state(uri, Path(tempfile.mkdtemp(dir=directory))).rename(directory / STATE)
    return directory / "mlflow.db"


@pytest.fixture(scope="module")
def shared_station(
    broker: BrokerServer, redis_server: RedisServer, registry_file: Path, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Station]:
    """Yield a test environment with one ready worker, shared by the tests of a module."""
    uri = copied_registry(registry_file, tmp_path_factory.mktemp("station"))
    with serving_station(broker, redis_server, uri) as environment:
        yield environment


@contextmanager
def serving_station(broker: BrokerServer, redis_server: RedisServer, uri: str) -> Iterator[Station]:
    """Yield a test environment on a new virtual host and database, with a worker for the registry at `uri`."""
    with (
        fresh_vhost(broker) as amqp_url,
        fresh_database(redis_server) as redis_url,
        station(amqp_url, redis_url, uri) as environment,
    ):
        environment.worker()
        yield environment


@pytest.fixture
async def jobs(shared_station: Station) -> AsyncIterator[Publisher]:
    """Yield a publisher that sends jobs to the shared worker."""
    async with publisher(shared_station.amqp_url) as client:
        yield client


@pytest.fixture
def own_station(amqp_url: str, redis_url: str, registry_file: Path, tmp_path: Path) -> Iterator[Station]:
    """Yield a private test environment with a registered model but no worker."""
    with station(amqp_url, redis_url, copied_registry(registry_file, tmp_path)) as environment:
        yield environment


def copied_registry(registry_file: Path, directory: Path) -> str:
    """Copy the registry and the prepared worker state into `directory`, and return the copy's tracking URI."""
    shutil.copy2(registry_file, directory)  # Keep the timestamps, which the saved state uses as a fingerprint.
    shutil.copytree(registry_file.with_name(STATE), directory / STATE)
    return f"sqlite:///{directory}/{registry_file.name}"


def _keep_state(tracking_uri: str, directory: Path) -> Path:
    """Fill a worker state directory with a registry snapshot and the validated production model."""
    settings = Settings(mlflow_tracking_uri=tracking_uri, state_dir=directory)
    registry = build_registry(settings, keep_view=True)
    registry.note_loaded("1")  # Or each worker would start MLflow's client to do that.
    rollout, cache = plan_rollout(registry.view()), ModelCache(registry, directory, settings.model_name)
    cache.remember(rollout)
    with cache.files(record := rollout.primary) as files:
        load_proven(files, record, load_options(settings))
    registry.metrics()
    registry.close()
    return directory
