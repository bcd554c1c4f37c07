"""The benchmark environment: a broker, Redis, a model registry, and one queue per benchmarked program."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import aio_pika
import redis

from bench.processes import named
from bench.workloads import Workload
from heimdall_apps.stack.stack import Stack
from worker.amqp.topology import Topology
from worker.config import Settings
from worker.rollout.registry.client import Registry

AMQP_PORT: Final = 5672
_STEP_S: Final = 30.0
_BROKER_PROGRAM: Final = "beam.smp"
_STORE_PROGRAM: Final = "redis-server"


@dataclass
class Place:
    """The running servers that a benchmark uses.

    Attributes:
        stack: its servers.
        broker_pids, store_pids: process ids of the servers; empty if they were given by URL.
    """

    stack: Stack
    broker_pids: list[int]
    store_pids: list[int]
    _models: dict[str, Path] = field(default_factory=dict)

    @property
    def amqp_url(self) -> str:
        """URL of the broker."""
        return self.stack.broker.url

    @property
    def amqp_port(self) -> int:
        """Port of the broker."""
        return urlsplit(self.amqp_url).port or AMQP_PORT

    def model(self, workload: Workload) -> Path:
        """Register a workload's model as version 1 under the workload's name, and return the model file."""
        if workload.name not in self._models:
            path = workload.model()
            Registry(self.stack.tracking_uri, workload.name).register(path, alias="production")
            self._models[workload.name] = path
        return self._models[workload.name]

    def declare(self, queue: str) -> None:
        """Declare the exchanges and a job queue, like a worker does."""
        asyncio.run(_declare(self.amqp_url, queue))

    def consumers(self, queue: str) -> int:
        """Number of consumers of a queue."""
        return asyncio.run(_consumers(self.amqp_url, queue))

    def purge(self, queue: str) -> None:
        """Delete the waiting messages of a queue."""
        asyncio.run(_purge(self.amqp_url, queue))

    def forget_results(self) -> None:
        """Delete everything in Redis."""
        with redis.Redis.from_url(self.stack.store.url) as client:
            client.flushdb()


@contextmanager
def place() -> Iterator[Place]:
    """Run the broker, Redis and the model registry for the duration of the `with` block."""
    with Stack.running() as stack:
        yield Place(stack, named(_BROKER_PROGRAM), named(_STORE_PROGRAM))


async def _declare(url: str, queue: str) -> None:
    fields = Settings.model_fields
    topology = Topology(
        queue=queue,
        routing_key=routing_key(queue),
        queue_max_bytes=fields["queue_max_bytes"].default,
        dead_max_bytes=fields["dead_max_bytes"].default,
        declare=True,
    )
    async with await aio_pika.connect(url) as connection:
        await topology.establish(connection.channel, _STEP_S)


async def _consumers(url: str, queue: str) -> int:
    async with await aio_pika.connect(url) as connection:
        channel = await connection.channel()
        declared = (await channel.declare_queue(queue, passive=True)).declaration_result
        return declared.consumer_count or 0


async def _purge(url: str, queue: str) -> None:
    async with await aio_pika.connect(url) as connection:
        channel = await connection.channel()
        await (await channel.get_queue(queue, ensure=False)).purge()


def routing_key(queue: str) -> str:
    """Derive a job routing key from a queue name, since a worker must be configured with both."""
    return f"localize.{queue.rpartition('.')[2]}"
