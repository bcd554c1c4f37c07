"""`Stack`: a broker, a Redis and an empty model registry."""

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from worker.stack.broker import BrokerServer, rabbitmq
from worker.stack.store import RedisServer, redis


@dataclass(frozen=True)
class Stack:
    """The services that a worker needs.

    Attributes:
        broker: RabbitMQ.
        store: Redis.
        directory: private directory (0700), deleted with the stack.
    """

    broker: BrokerServer
    store: RedisServer
    directory: Path

    @classmethod
    @contextmanager
    def running(cls) -> "Iterator[Stack]":
        """Run all services until the end of the block."""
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
        """Settings of a worker that uses this stack."""
        return {
            "HEIMDALL_AMQP_URL": self.broker.url,
            "HEIMDALL_REDIS_URL": self.store.url,
            "HEIMDALL_MLFLOW_TRACKING_URI": self.tracking_uri,
            "HEIMDALL_REGISTRY_TIMEOUT_S": "120",  # The registry is a file, but importing MLflow may take this long.
            "HEIMDALL_RELOAD_JITTER_S": "0",  # There are only one or two workers.
            "MLFLOW_DISABLE_TELEMETRY": "true",
        }
