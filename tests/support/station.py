"""Helpers that run workers on real servers, publish jobs, and collect replies, events and dead letters."""

import asyncio
import json
import os
import shutil
import sys
import tempfile
from collections import defaultdict
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from uuid import uuid4

import aio_pika
import redis as redis_client
from aio_pika.abc import AbstractIncomingMessage

from heimdall_apps.stack.service import ServiceProcess
from tests.support.models import metadata, tone
from worker.amqp.topology import LETTER_QUEUES
from worker.rollout.registry.client import Registry

PATIENCE_S = 120.0
STATE = "state"
"""Name of the pre-filled worker state directory, which lies next to the model registry's database."""
AS_IN_SERVICE = {"COVERAGE_PROCESS_CONFIG": "", "HEIMDALL_LOG_LEVEL": "INFO"}
"""Worker settings that disable code coverage and debug logging, since each costs more time than the job itself."""
RELOAD_ONLY = {"HEIMDALL_REGISTRY_POLL_S": "3600"}
"""Worker settings with which no poll of the registry makes a change that a test expects of `reload`."""


def without_pandas() -> dict[str, str]:
    """Return the environment variable that hides pandas from a service and its children."""
    folders = str(Path(__file__).with_name("not_installed")), os.environ.get("PYTHONPATH")
    return {"PYTHONPATH": os.pathsep.join(filter(None, folders))}


@dataclass
class Station:
    """A test environment, consisting of broker, Redis and registry URLs and the workers started with them."""

    amqp_url: str
    redis_url: str
    tracking_uri: str
    settings: dict[str, str] = field(default_factory=dict)
    argv: Sequence[str] = (sys.executable, "-m", "worker")
    workers: list[ServiceProcess] = field(default_factory=list)
    _running: ExitStack = field(default_factory=ExitStack)

    @property
    def registry(self) -> Registry:
        """The model registry."""
        return Registry(self.tracking_uri, "heimdall")

    @property
    def redis(self) -> redis_client.Redis:
        """A Redis client."""
        return redis_client.Redis.from_url(self.redis_url)

    def worker(self, *, argv: Sequence[str] | None = None, **settings: str) -> ServiceProcess:
        """Start a worker and wait until it is ready; it is stopped at the end of the test."""
        self.workers.append(self._running.enter_context(self.unready_worker(argv=argv, **settings)))
        return self.workers[-1]

    def patient_worker(self, *, argv: Sequence[str] | None = None, **settings: str) -> ServiceProcess:
        """Start a worker with very long timeouts.

        A worker queries the model registry at low priority, which can be slow on a busy machine.
        """
        settings |= {"HEIMDALL_REGISTRY_TIMEOUT_S": str(PATIENCE_S * 10)}
        worker = self.unready_worker(argv=argv, **settings)
        self._running.callback(worker.close)
        worker.start()
        worker.wait_ready(PATIENCE_S * 10, "/health/startup")
        return worker

    def unready_worker(self, *, argv: Sequence[str] | None = None, **settings: str) -> ServiceProcess:
        """Create a worker without starting it."""
        env = {
            "HEIMDALL_AMQP_URL": self.amqp_url,
            "HEIMDALL_REDIS_URL": self.redis_url,
            "HEIMDALL_MLFLOW_TRACKING_URI": self.tracking_uri,
            "HEIMDALL_CONTROL_USERS": "guest",
            "HEIMDALL_RELOAD_JITTER_S": "0",
            "HEIMDALL_LOG_LEVEL": "DEBUG",
            **without_pandas(),
        }
        return ServiceProcess(argv or self.argv, env | self._kept_state() | self.settings | settings)

    def _kept_state(self) -> dict[str, str]:
        """Copy the pre-filled worker state directory, if any, and return an environment that selects the copy.

        The directory holds the first model version already validated, so the worker can skip validating it.
        """
        kept = Path(self.tracking_uri.removeprefix("sqlite:///")).with_name(STATE)
        if not kept.is_dir():
            return {}
        state_dir = tempfile.mkdtemp(dir=kept.parent)
        shutil.copytree(kept, state_dir, dirs_exist_ok=True)
        return {"HEIMDALL_STATE_DIR": state_dir}


@contextmanager
def station(amqp_url: str, redis_url: str, tracking_uri: str) -> Iterator[Station]:
    """Yield a test environment for the given servers, and stop its workers on exit."""
    environment = Station(amqp_url, redis_url, tracking_uri)
    with environment._running:
        yield environment


@dataclass(frozen=True)
class Answer:
    """A reply, an event or a dead letter."""

    content_type: str
    correlation_id: str | None
    headers: dict[str, Any]
    body: bytes
    routing_key: str

    @property
    def json(self) -> dict[str, Any]:
        """The parsed body."""
        return json.loads(self.body)

    @property
    def code(self) -> str | None:
        """The error code, or None if this is a successful result."""
        return self.json.get("code")


class Publisher:
    """Publishes jobs and collects replies, events and dead letters."""

    def __init__(self, connection: aio_pika.abc.AbstractConnection, channel: aio_pika.abc.AbstractChannel) -> None:
        self.connection = connection
        self.channel = channel
        self.reply_queue = ""
        self.replies: dict[str, list[Answer]] = defaultdict(list)
        self.events: list[Answer] = []
        self.dead: list[Answer] = []
        self._news = asyncio.Event()

    async def publish(
        self,
        body: bytes | None = None,
        *,
        job_id: str | None = None,
        sigmf: dict[str, Any] | None = None,
        content_type: str = "application/octet-stream",
        headers: dict[str, Any] | None = None,
        properties: dict[str, Any] | None = None,
    ) -> str:
        """Publish a job, wait for the broker's confirmation, and return the job's unique correlation id."""
        correlation_id = uuid4().hex
        wire = dict(headers or {})
        if content_type == "application/octet-stream" and "sigmf" not in wire:
            wire["sigmf"] = json.dumps(sigmf or metadata())
        values: dict[str, Any] = {
            "message_id": job_id or uuid4().hex,
            "correlation_id": correlation_id,
            "reply_to": self.reply_queue,
            "content_type": content_type,
        } | (properties or {})
        message = aio_pika.Message(tone() if body is None else body, headers=wire, **values)
        exchange = await self.channel.get_exchange("heimdall.iq", ensure=False)
        await exchange.publish(message, "localize", mandatory=True, timeout=PATIENCE_S)
        return correlation_id

    async def reply(self, correlation_id: str) -> Answer:
        """Wait for the first reply to a job."""
        await self.until(lambda: bool(self.replies[correlation_id]))
        return self.replies[correlation_id][0]

    async def locate(self, body: bytes | None = None, **job: Any) -> Answer:
        """Publish a job, and wait for the reply."""
        return await self.reply(await self.publish(body, **job))

    async def until(self, condition: Any, patience: float = PATIENCE_S) -> None:
        """Wait until a condition is true, re-checking it whenever a message arrives."""
        async with asyncio.timeout(patience):
            while not condition():
                self._news.clear()
                await self._news.wait()

    async def listen(self) -> None:
        """Consume replies, events and dead letters."""
        replies = await self.channel.declare_queue(exclusive=True)
        self.reply_queue = replies.name
        await replies.consume(self._on_reply, no_ack=True)
        events = await self.channel.declare_queue(exclusive=True)
        await events.bind("heimdall.events", "#")
        await events.consume(self._on_event, no_ack=True)
        for name in LETTER_QUEUES:
            dead = await self.channel.declare_queue(name, passive=True)
            await dead.consume(self._on_dead, no_ack=True)

    async def queue_counts(self, name: str = "heimdall.inference") -> int:
        """Return the number of ready messages in a queue."""
        queue = await self.channel.declare_queue(name, passive=True)
        return queue.declaration_result.message_count or 0

    async def _on_reply(self, message: AbstractIncomingMessage) -> None:
        self.replies[message.correlation_id or ""].append(_answer(message))
        self._news.set()

    async def _on_event(self, message: AbstractIncomingMessage) -> None:
        self.events.append(_answer(message))
        self._news.set()

    async def _on_dead(self, message: AbstractIncomingMessage) -> None:
        self.dead.append(_answer(message))
        self._news.set()


@asynccontextmanager
async def publisher(amqp_url: str) -> AsyncIterator[Publisher]:
    """Yield a publisher on a new connection. A worker must already have declared the queues and exchanges."""
    connection = await aio_pika.connect(amqp_url)
    async with connection:
        jobs = Publisher(connection, await connection.channel(on_return_raises=True))
        await jobs.listen()
        yield jobs


async def command(jobs: Publisher, **fields: str) -> dict[str, object]:
    """Send a control command as the publisher's user, and return the first worker's reply."""
    correlation_id = uuid4().hex
    body = json.dumps({"command_id": correlation_id} | fields).encode()
    message = aio_pika.Message(body, correlation_id=correlation_id, reply_to=jobs.reply_queue, user_id="guest")
    exchange = await jobs.channel.get_exchange("heimdall.control", ensure=False)
    await exchange.publish(message, "worker.all", mandatory=True)
    return (await jobs.reply(correlation_id)).json


def _answer(message: AbstractIncomingMessage) -> Answer:
    return Answer(
        message.content_type or "",
        message.correlation_id,
        dict(message.headers),
        message.body,
        message.routing_key or "",
    )
