"""A minimal worker that serves as a baseline, and uses only the public APIs of its libraries.

    AMQP_URL=… REDIS_URL=… QUEUE=… EVENTS_EXCHANGE=… MODEL=model.onnx python -m bench.peers.plain_script

Like the real worker, it batches jobs, stores each result unless one exists, publishes the reply and event with
confirms, and then acknowledges the job. It has no validation, limits, metrics, cache, model swaps, per-job error
handling or reconnection.
"""

import asyncio
import os

# Like in the worker: one core computes features while the other does the rest, so matrix products must not use several
# threads.
os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")

from pathlib import Path

import aio_pika
import redis.asyncio
import uvloop
from aio_pika import Message
from aio_pika.abc import AbstractIncomingMessage

from bench.peers.outcomes import job_of
from bench.recipe import Recipe
from heimdall.wire.events import COMPLETE
from heimdall.wire.job import JSON_CONTENT_TYPE
from heimdall.wire.result import RESULT_KEY_PREFIX

MAX_BATCH = int(os.environ.get("MAX_BATCH", "32"))
TTL_S = 3600


async def main() -> None:
    """Serve until killed."""
    recipe = Recipe(Path(os.environ["MODEL"]))
    store = redis.asyncio.from_url(os.environ["REDIS_URL"])
    connection = await aio_pika.connect(os.environ["AMQP_URL"])
    channel = await connection.channel(publisher_confirms=True)
    await channel.set_qos(prefetch_count=4 * MAX_BATCH)
    events = await channel.get_exchange(os.environ["EVENTS_EXCHANGE"])
    queue = await channel.get_queue(os.environ["QUEUE"])
    inbox: asyncio.Queue[AbstractIncomingMessage] = asyncio.Queue()
    await queue.consume(inbox.put)
    while True:
        batch = [await inbox.get()]
        while len(batch) < MAX_BATCH and not inbox.empty():
            batch.append(inbox.get_nowait())
        jobs = [job_of(message) for message in batch]
        answers = recipe.locate(jobs)  # On the event loop, because a thread costs 10 % more CPU time.
        async with store.pipeline(transaction=False) as pipeline:
            for job, answer in zip(jobs, answers, strict=True):
                pipeline.set(RESULT_KEY_PREFIX + job.job_id, answer.result, nx=True, ex=TTL_S)
            await pipeline.execute()
        replies = [
            channel.default_exchange.publish(
                Message(answer.result, correlation_id=m.correlation_id, content_type=JSON_CONTENT_TYPE),
                m.reply_to or "",
                mandatory=False,  # With direct reply-to, the broker would return every one.
            )
            for m, answer in zip(batch, answers, strict=True)
        ]
        live = [
            events.publish(Message(answer.event, content_type=JSON_CONTENT_TYPE), COMPLETE, mandatory=False)
            for answer in answers
        ]
        await asyncio.gather(*replies, *live)
        await batch[-1].ack(multiple=True)


if __name__ == "__main__":
    uvloop.run(main())
