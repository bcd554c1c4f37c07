"""The servers, model registry and job bodies that all chaos scenarios share."""

import asyncio
import base64
import json
import logging
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import redis

from bench.setting import broker_version, machine
from heimdall_apps.stack.broker import BrokerServer
from heimdall_apps.stack.errors import LocalStackError
from heimdall_apps.stack.stack import Stack
from heimdall_apps.stack.store import RedisServer
from tests.chaos.jobs import LONGITUDE_DEG, Bodies
from tests.support.models import expected_position, metadata, tone, write_model
from tests.support.own_servers import given_by_url
from worker.rollout.registry.client import Registry

NAME: Final = "heimdall"
_SAMPLES: Final = 600
_AMPLITUDES: Final = tuple(0.9 / 2**step for step in range(6))
_LOUD: Final = 1e3


@dataclass(frozen=True)
class Site:
    """The servers and files that successive scenarios reuse.

    Attributes:
        registry: sqlite file of an MLflow registry with version 1 in production.
        bodies: JSON file with the job bodies.
        directory: private directory for all other files.
    """

    broker: BrokerServer
    store: RedisServer
    registry: Path
    bodies: Path
    directory: Path

    def setting(self) -> str:
        """Name the servers' versions and the machine."""
        with redis.Redis.from_url(self.store.url) as client:
            store = client.info("server")["redis_version"]
        return f"RabbitMQ {asyncio.run(broker_version(self.broker.url))} and Redis {store}, on {machine()}"


@contextmanager
def site() -> Iterator[Site]:
    """Start the servers, register a model and write the job bodies, then clean up when the context exits.

    Raises:
        LocalStackError: an external server is configured. The scenarios would delete its data.
    """
    if given_by_url():
        raise LocalStackError("scenarios empty their servers: unset HEIMDALL_TEST_AMQP_URL and HEIMDALL_TEST_REDIS_URL")
    logging.getLogger("mlflow").setLevel(logging.WARNING)
    with tempfile.TemporaryDirectory(prefix="heimdall-chaos-") as name, Stack.running() as stack:
        directory = Path(name)
        registry = Registry(f"sqlite:///{directory}/mlflow.db", NAME)
        registry.register(write_model(directory / "model.onnx"), alias="production")
        path = make_bodies().write(directory / "bodies.json")
        yield Site(stack.broker, stack.store, directory / "mlflow.db", path, directory)


def make_bodies() -> Bodies:
    """Generate tones at levels 6 dB apart, together with the test model's expected result for each."""
    bases = [tone(number, n=_SAMPLES, amplitude=amplitude) for number, amplitude in enumerate(_AMPLITUDES)]
    shifts = [expected_position(base, 1)[1] - LONGITUDE_DEG for base in bases]
    loud = tone(1, n=_SAMPLES, amplitude=_LOUD)
    text = [base64.b64encode(body).decode() for body in (*bases, loud)]
    return Bodies(json.dumps(metadata()), tuple(text[:-1]), tuple(shifts), text[-1])
