"""Helpers that store a job's result and publish its reply and event, shared by all benchmarked frameworks.

Each framework performs these steps before it acknowledges the job.
"""

import os
import sys
from collections.abc import Sequence
from typing import Final

import redis
import redis.asyncio
from aio_pika import Message
from aio_pika.abc import AbstractIncomingMessage

from bench.recipe import Answer, RawJob
from heimdall.wire.events import COMPLETE
from heimdall.wire.job import JSON_CONTENT_TYPE
from heimdall.wire.result import RESULT_KEY_PREFIX

RESULT_TTL_S: Final = 3600
"""Lifetime of stored results, equal to the worker's default."""
EVENT_KEY: Final = COMPLETE
JSON: Final = JSON_CONTENT_TYPE
READY: Final = "ready"


def say_ready() -> None:
    """Tell the parent process that this process has started consuming."""
    # As a single write with its own line, because other processes may write to the same log.
    os.write(sys.stdout.fileno(), f"\n{READY}\n".encode())


def job_of(message: AbstractIncomingMessage) -> RawJob:
    """Extract the job from an AMQP message."""
    body = message.body or str(message.headers["claim"]).encode()
    return RawJob(message.message_id or "", str(message.headers.get("sigmf", "")), body)


async def store(client: redis.asyncio.Redis, results: Sequence[tuple[str, bytes]]) -> list[bytes]:
    """Store results in one pipeline. A result that is already stored is kept.

    Args:
        client: client of the store.
        results: pairs of job id and result.

    Returns:
        The stored result of each job.
    """
    async with client.pipeline(transaction=False) as pipeline:
        for job_id, result in results:
            pipeline.set(RESULT_KEY_PREFIX + job_id, result, nx=True, get=True, ex=RESULT_TTL_S)
        before = await pipeline.execute()
    return [new if stored is None else stored for (_, new), stored in zip(results, before, strict=True)]


def store_now(client: redis.Redis, results: Sequence[tuple[str, bytes]]) -> list[bytes]:
    """Like `store`, for a process without an event loop."""
    with client.pipeline(transaction=False) as pipeline:
        for job_id, result in results:
            pipeline.set(RESULT_KEY_PREFIX + job_id, result, nx=True, get=True, ex=RESULT_TTL_S)
        before = pipeline.execute()
    return [new if stored is None else stored for (_, new), stored in zip(results, before, strict=True)]


def reply_message(result: bytes, correlation_id: str | None) -> Message:
    """Create a reply."""
    return Message(result, content_type=JSON, correlation_id=correlation_id)


def event_message(answer: Answer) -> Message:
    """Create an event."""
    return Message(answer.event, content_type=JSON)
