"""Check that the workers which consume the job queue also answer jobs."""

import asyncio
from contextlib import suppress
from typing import Final

from aio_pika.abc import AbstractConnection
from aiormq.abc import AbstractChannel, DeliveredMessage
from aiormq.exceptions import ChannelClosed

from heimdall.client.transport.job_message import REPLY_TO
from heimdall.errors import reason_of
from heimdall.infra.rabbitmq.connect import is_lost
from heimdall.wire.problems import Problem
from heimdall_apps.cli.commands.doctor.client import expired_job, overload_in
from heimdall_apps.cli.console.finding import Finding, Part
from worker.amqp.connect import STEP_TIMEOUT_S

WORKERS: Final = Part("workers")
ANSWER_S: Final = 15.0
"""Seconds to wait for an answer. A worker calls itself stalled after the same time, by default."""
_LOOK_S: Final = 0.25
_WHAT: Final = "answer"
_CURE: Final = "read each worker's /health/ready, and check that all RabbitMQ nodes respond: see docs/runbook.md"


async def examine_answers(connection: AbstractConnection, queue: str) -> Finding | None:
    """Send an expired test job straight to the queue, as a worker's user may. Returns None if nobody consumes."""
    try:
        async with asyncio.timeout(ANSWER_S + STEP_TIMEOUT_S), connection.channel(publisher_confirms=False) as channel:
            return await _ask(await channel.get_underlay_channel(), queue)
    except ChannelClosed:  # The queue or a permission is missing, which other checks report.
        return None
    except Exception as error:
        if not is_lost(error):
            raise
        return WORKERS.wrong(_WHAT, f"the broker does not accept a test job: {reason_of(error)}", _CURE)


async def _ask(channel: AbstractChannel, queue: str) -> Finding | None:
    answered: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

    async def on_reply(reply: DeliveredMessage) -> None:
        if not answered.done():
            answered.set_result(reply.body)

    state = await channel.queue_declare(queue, passive=True)
    if not state.consumer_count:
        return None
    await channel.basic_consume(REPLY_TO, on_reply, no_ack=True)
    job = expired_job(user_id=None)
    await channel.basic_publish(job.body, routing_key=queue, properties=job.properties())
    # Behind a backlog the answer may take long, but then the queue shrinks whenever a worker takes further jobs.
    has_shrunk = False
    for _ in range(round(ANSWER_S / _LOOK_S)):
        await asyncio.wait({answered}, timeout=_LOOK_S)
        if answered.done():
            return _judged(answered.result())
        before, state = state, await channel.queue_declare(queue, passive=True)
        has_shrunk |= 0 < (state.message_count or 0) < (before.message_count or 0)
    if has_shrunk:
        found = (
            "workers are processing jobs, but the test job is still waiting behind a backlog of "
            f"{state.message_count} jobs"
        )
        return WORKERS.note(_WHAT, found, "add workers if the queue does not drain")
    return WORKERS.wrong(_WHAT, f"workers consume {queue}, but none answered a test job within {ANSWER_S:g} s", _CURE)


def _judged(reply: bytes) -> Finding:
    with suppress(ValueError):  # A worker whose clock is far behind locates the job.
        if overload := overload_in(WORKERS, _WHAT, Problem.model_validate_json(reply)):
            return overload
    return WORKERS.well(_WHAT, "a worker answers a test job")
