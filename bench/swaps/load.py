"""Publish jobs from a separate process at a constant rate, without waiting for replies (open-loop load)."""

import asyncio
import gc
import json
import multiprocessing
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from multiprocessing.connection import Connection
from typing import Any, Final
from uuid import uuid4

import aio_pika
from aio_pika.abc import AbstractExchange, AbstractIncomingMessage
from aio_pika.exceptions import AMQPError

from heimdall.client.transport.job_message import REPLY_TO
from heimdall.wire.job import EXCHANGE, ROUTING_KEY

LAST_ANSWERS_S: Final = 30.0
"""Seconds without any reply after which the unanswered jobs are considered lost."""


@dataclass(frozen=True, slots=True)
class Body:
    """A job that is published repeatedly.

    Attributes:
        sigmf: its metadata as JSON.
        data: its dataset.
    """

    sigmf: str
    data: bytes


@dataclass(slots=True)
class Sent:
    """A published job and its answers.

    Attributes:
        body: index of its body.
        at: time of publishing by `time.monotonic()`, which all processes of a machine share.
        refused: whether the broker refused it.
        answered: time of the first answer.
        answers: all answers, parsed.
    """

    body: int
    at: float
    refused: bool = False
    answered: float | None = None
    answers: list[dict[str, Any]] = field(default_factory=list)

    @property
    def latency_s(self) -> float | None:
        """Time from publishing to the first answer."""
        return None if self.answered is None else self.answered - self.at


class Load:
    """Handle to a running load generator, created by `running`."""

    def __init__(self, pipe: Connection[str, list[Sent]]) -> None:
        self._pipe = pipe

    def stop(self) -> list[Sent]:
        """Stop publishing, wait for the last answers, and return all jobs in the order of publishing.

        Raises:
            RuntimeError: the load process has ended early; its error is on standard error.
        """
        try:
            self._pipe.send("stop")
            return self._pipe.recv()
        except (EOFError, OSError) as error:
            raise RuntimeError("the load generator ended early") from error


@contextmanager
def running(url: str, bodies: Sequence[Body], rate: float) -> Iterator[Load]:
    """Publish jobs until the end of the block.

    Args:
        url: URL of the broker.
        bodies: published in rotation.
        rate: jobs per second.
    """
    context = multiprocessing.get_context("spawn")
    ours, theirs = context.Pipe()
    process = context.Process(target=_main, args=(url, list(bodies), rate, theirs), daemon=True)
    process.start()
    theirs.close()  # Otherwise the pipe would stay open after the process ended.
    try:
        yield Load(ours)
    finally:
        process.terminate()
        process.join()


def _main(url: str, bodies: list[Body], rate: float, pipe: Connection[list[Sent], str]) -> None:
    pipe.send(asyncio.run(_Generator(bodies, pipe).run(url, rate)))


class _Generator:
    def __init__(self, bodies: list[Body], pipe: Connection[list[Sent], str]) -> None:
        self._bodies = bodies
        self._pipe = pipe
        self._jobs: dict[str, Sent] = {}
        self._publishing: set[asyncio.Task[None]] = set()
        self._news = asyncio.Event()

    async def run(self, url: str, rate: float) -> list[Sent]:
        """Publish until told to stop, then wait for the last answers."""
        gc.freeze()
        async with await aio_pika.connect(url) as connection:
            channel = await connection.channel(publisher_confirms=True, on_return_raises=True)
            replies = await channel.get_queue(REPLY_TO, ensure=False)
            await replies.consume(self._on_reply, no_ack=True)
            exchange = await channel.get_exchange(EXCHANGE, ensure=False)
            await self._publish_steadily(exchange, 1.0 / rate)
            await asyncio.gather(*self._publishing)
            await self._last_answers()
        return list(self._jobs.values())

    async def _publish_steadily(self, exchange: AbstractExchange, interval: float) -> None:
        due = time.monotonic()
        while not self._pipe.poll():
            task = asyncio.create_task(self._publish(exchange, len(self._jobs) % len(self._bodies)))
            self._publishing.add(task)
            task.add_done_callback(self._publishing.discard)
            due += interval
            await asyncio.sleep(max(0.0, due - time.monotonic()))

    async def _publish(self, exchange: AbstractExchange, index: int) -> None:
        body, job_id = self._bodies[index], uuid4().hex
        job = self._jobs[job_id] = Sent(index, time.monotonic())
        message = aio_pika.Message(
            body.data,
            message_id=job_id,
            correlation_id=job_id,
            reply_to=REPLY_TO,
            content_type="application/octet-stream",
            headers={"sigmf": body.sigmf, "session_id": f"swaps-{index}"},
        )
        try:
            await exchange.publish(message, ROUTING_KEY, mandatory=True, timeout=LAST_ANSWERS_S)
        except AMQPError, OSError, RuntimeError, TimeoutError:
            job.refused = True

    async def _on_reply(self, message: AbstractIncomingMessage) -> None:
        now = time.monotonic()
        job = self._jobs[message.correlation_id or ""]
        job.answered = job.answered or now
        answer = json.loads(message.body)
        self._news.set()
        job.answers.append({key: answer.get(key) for key in ("code", "detail", "position", "model", "model_version")})

    async def _last_answers(self) -> None:
        with suppress(TimeoutError):
            while any(not job.answers and not job.refused for job in self._jobs.values()):
                self._news.clear()
                await asyncio.wait_for(self._news.wait(), LAST_ANSWERS_S)
