"""Run the worker's pipeline on full batches without I/O, so that `bench.instructions` can count its instructions.

Delivery frames are decoded, and replies, events and acknowledgements are encoded as usual. A mock socket confirms every
message immediately. A mock Redis is always empty and accepts every write.
"""

import asyncio
import logging
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any, Final, cast

import pamqp.commands
import pamqp.header
import structlog
import uvloop

from bench.instructions import BATCH
from bench.workloads import WORKLOADS, Workload
from heimdall.inference.model.files import MODEL_NAME, file_digest
from heimdall.infra.rabbitmq.frames import ACK, MULTIPLE
from heimdall.infra.rabbitmq.message import read_delivery_frames
from heimdall.infra.redis.client import RedisClient
from worker.amqp.direct_reply import ReplyNodes
from worker.amqp.protocol.publishing import Confirm, Publication, Publisher
from worker.amqp.session import AmqpSession
from worker.batch.counting import JobCounter
from worker.batch.fallback.version_monitor import VersionMonitor
from worker.batch.pipeline import Pipeline
from worker.batch.plan import BatchPolicy, ComputeLimits
from worker.batch.scheduling.lanes import Batch, NormalLane
from worker.batch.settle import AnswerPolicy, Settler
from worker.jobs.delivery import Delivery, read_delivery
from worker.rollout.load.loading import LoadOptions, load_version
from worker.rollout.plan import Rollout, VersionRecord
from worker.rollout.versions import Models, ModelVersion
from worker.runtime.memory import tune_memory
from worker.store.connection import StoreConnection
from worker.store.outcomes import OutcomeStore
from worker.store.recent import RecentIndex
from worker.telemetry.metrics import Metrics
from worker.telemetry.performance import Performance

_NOWHERE: Final[Batch[Delivery]] = NormalLane[Delivery](BatchPolicy()).start([], 0.0)
_MAX_BODY: Final = 1 << 20
_WARM_UP: Final = 3
"""Number of batches that fill caches before counting starts."""


class Socket:
    """A mock connection, channel, reader and writer, which acts like a broker that confirms every message."""

    def __init__(self) -> None:
        self.reader = self.writer = self.connection = self.connection_tune = self
        self.number = 1
        self.frame_max = 0
        self.is_closed = False
        self.closing: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.published = self.written = 0
        self._hear: Callable[[bytes, bytes, bytes], None] = lambda *_: None

    def intercept(self, _number: int, _methods: object, hear: Callable[[bytes, bytes, bytes], None]) -> None:
        """Store the callback for confirms."""
        self._hear = hear

    def is_closing(self) -> bool:
        """Return False."""
        return False

    def write(self, data: bytes) -> None:
        """Count the written bytes without sending them."""
        self.written += len(data)

    async def drain(self) -> None:
        """Confirm all published messages."""
        self._hear(ACK + self.published.to_bytes(8, "big") + bytes((MULTIPLE,)), b"", b"")


class Session(AmqpSession):
    """An AMQP session that uses the mock socket."""

    def __init__(self, socket: Socket) -> None:
        super().__init__(cast(Any, socket), cast(Any, socket), ReplyNodes(cast(Any, None)), cast(Any, None), 600.0)
        self._socket = socket
        self._inbox = cast(Any, socket)
        self._publisher = Publisher(cast(Any, socket), cast(Any, socket))

    async def deliver(
        self, publications: Sequence[Publication], confirms: list[Confirm | None], **options: Any
    ) -> None:
        """Count and publish messages."""
        self._socket.published += len(publications)
        await super().deliver(publications, confirms, **options)

    def receive(self, method: bytes, header: bytes, body: bytes) -> Delivery:
        """Simulate a delivery from the broker: build a job from the payloads of its AMQP frames."""
        message = read_delivery_frames(method, header, body)
        self._ledger.deliver(message.delivery_tag)
        return read_delivery(self, message, _MAX_BODY)


class EmptyStore(RedisClient):
    """An empty Redis with the interface that `OutcomeStore` and `RecentIndex` need."""

    def __init__(self) -> None:
        self.commands = self
        self.up = True
        self._is_sharded = False

    async def call_with_retry(self, call: Callable[[], Awaitable[Any]]) -> Any:
        """Run the operation once, without retrying."""
        return await call()

    async def execute(self, *words: Any) -> list[None]:
        """Return None for each key."""
        return [None] * (len(words) - 1 if words[0] == "MGET" else int(words[2]))


def main() -> None:
    """Run some batches of a workload after a warm-up, with the model in the given directory."""
    workload, batches, directory = sys.argv[1:]
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.INFO))
    uvloop.run(_run(WORKLOADS[workload], int(batches), Path(directory)))
    os._exit(0)  # Skips the interpreter's cleanup, which would be counted as well.


async def _run(workload: Workload, batches: int, directory: Path) -> None:
    metrics, socket = Metrics(), Socket()
    models = Models(lambda _: None)
    models.replace(Rollout(_version(directory)))
    pipeline = _pipeline(models, metrics)
    bodies = workload.make_bodies(BATCH)
    session = Session(socket)
    numbered = enumerate(bodies * (_WARM_UP + batches))
    # Not counted: the broker's work.
    deliveries = [(*_frames(number, workload.sigmf(number), body), body) for number, body in numbered]
    tune_memory()
    for batch in range(_WARM_UP + batches):
        if batch == _WARM_UP:
            _count_from_here()
        jobs = [session.receive(*delivery) for delivery in deliveries[batch * BATCH : (batch + 1) * BATCH]]
        await pipeline.run(jobs, _NOWHERE)
    pipeline.close()
    located = metrics.registry.get_sample_value("heimdall_samples_total", {"version": "1"})
    if session.held or socket.published != 2 * BATCH * (_WARM_UP + batches) or located != BATCH * (_WARM_UP + batches):
        sys.exit(f"{session.held} jobs are held, {socket.published} messages were published, {located} jobs located")


def _count_from_here() -> None:
    """Start counting instructions, if this process runs under valgrind."""
    if "CALLGRIND" in os.environ:
        command = [shutil.which("callgrind_control") or "callgrind_control", "-i", "on", str(os.getpid())]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def _frames(number: int, sigmf: str, body: bytes) -> tuple[bytes, bytes]:
    """Encode the payloads of Basic.Deliver and of the content header."""
    deliver = pamqp.commands.Basic.Deliver("ctag", number + 1, False, "heimdall.iq", "localize.bench")
    about = pamqp.commands.Basic.Properties(
        content_type="application/octet-stream",
        headers={"sigmf": sigmf},
        correlation_id=f"c{number:06}",
        reply_to="amq.gen-instructions",
        message_id=f"job-{number:06}",
    )
    method = deliver.index.to_bytes(4, "big") + deliver.marshal()
    return method, pamqp.header.ContentHeader(0, len(body), about).marshal()


def _pipeline(models: Models, metrics: Metrics) -> Pipeline:
    async def never(_: ModelVersion, reason: object) -> None:
        sys.exit(f"the model is at fault: {reason}")

    store, policy = (
        cast(StoreConnection, EmptyStore()),
        AnswerPolicy("bench", "heimdall", events_enabled=True, stale_after_s=10.0),
    )
    counter = JobCounter(metrics, Performance())
    settler = Settler(OutcomeStore(store, 3600), counter, policy, recent=RecentIndex(store))
    return Pipeline(models, settler, VersionMonitor(never, never, metrics), counter, ComputeLimits(BATCH))


def _version(directory: Path) -> ModelVersion:
    digest = file_digest(directory / MODEL_NAME)
    record = VersionRecord("heimdall", "1", "production", digest, "", None, int(time.time() * 1000))
    version = load_version(directory, record, LoadOptions(BATCH))
    version.model.session.full_batch_s = 0.0  # Every run is slow in valgrind, and would be moved to a thread.
    return version


if __name__ == "__main__":
    main()
