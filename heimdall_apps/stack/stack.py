"""Run RabbitMQ, Redis and a model registry together, optionally with a worker that serves a model."""

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from heimdall.inference.model.files import CONTRACT_NAME
from heimdall.inference.model.loading import read_contract
from heimdall.inference.model.session import OnnxSession, SessionOptions
from heimdall_apps.stack.broker import BrokerServer, rabbitmq
from heimdall_apps.stack.foreign_registry import ForeignRegistry
from heimdall_apps.stack.store import RedisServer, redis

MODEL_NAME = "heimdall"


@dataclass(frozen=True)
class Stack:
    """The services that a worker needs.

    Attributes:
        directory: private directory (0700) with the registry.
        foreign_registry: the user's own registry, which takes the place of that one.
    """

    broker: BrokerServer
    store: RedisServer
    directory: Path
    foreign_registry: ForeignRegistry | None = None

    @classmethod
    @contextmanager
    def running(cls) -> Iterator[Stack]:
        """Run the services during the `with` block, then delete their data."""
        directory = Path(tempfile.mkdtemp(prefix="heimdall-stack-"))
        try:
            with redis() as store, rabbitmq() as broker:
                yield cls(broker, store, directory)
        finally:
            shutil.rmtree(directory, ignore_errors=True)

    @property
    def tracking_uri(self) -> str:
        """URI of an MLflow registry in an SQLite file, which is empty at first."""
        return f"sqlite:///{self.directory}/mlflow.db"

    def worker_env(self) -> dict[str, str]:
        """Return the environment variables that configure a worker for this stack."""
        return {
            "HEIMDALL_AMQP_URL": self.broker.url,
            "HEIMDALL_REDIS_URL": self.store.url,
            "HEIMDALL_MLFLOW_TRACKING_URI": self.tracking_uri,
            "HEIMDALL_MODEL_NAME": MODEL_NAME,
            "HEIMDALL_HTTP_HOST": "127.0.0.1",
            "HEIMDALL_REGISTRY_TIMEOUT_S": "120",  # The registry is a file, but importing MLflow may take this long.
            "HEIMDALL_RELOAD_JITTER_S": "0",  # There are only one or two workers.
            "MLFLOW_DISABLE_TELEMETRY": "true",
        } | (self.foreign_registry.variables if self.foreign_registry else {})


def contract_file(model: Path) -> Path | None:
    """Return the path of the contract file next to a model, or None if the model does not use one."""
    file = model.with_name(CONTRACT_NAME)
    used = file.exists() and read_contract(model, OnnxSession(model, SessionOptions()))[1] == file.read_bytes()
    return file if used else None
