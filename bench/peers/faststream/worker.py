"""A FastStream application. Its subscriber publishes the reply and the event, and awaits both confirms together."""

# mypy: disable-error-code="import-not-found, untyped-decorator"
# The library is installed in the peer's own environment, not in the one that checks types.

import asyncio
from typing import Any, NamedTuple

import redis.asyncio
import uvloop
from faststream import AckPolicy, FastStream
from faststream.rabbit import Channel, RabbitBroker, RabbitExchange, RabbitQueue

from bench.peers.outcomes import EVENT_KEY, JSON, job_of, say_ready, store
from bench.peers.peer import RunSettings
from bench.recipe import RawJob, Recipe

settings = RunSettings.from_environment()
recipe = Recipe(settings.model, settings.threads)
client = redis.asyncio.Redis.from_url(settings.redis_url)
broker = RabbitBroker(
    settings.amqp_url,
    default_channel=Channel(prefetch_count=settings.prefetch),
    apply_types=False,
    logger=None,
)
app = FastStream(broker, logger=None)
events = RabbitExchange(settings.events_exchange, declare=False)


class Request(NamedTuple):
    """A job with the address of its reply."""

    job: RawJob
    reply_to: str
    correlation_id: str


async def read_job(message: Any) -> Request:
    """Decode a delivery."""
    return Request(job_of(message), message.reply_to, message.correlation_id)


@broker.subscriber(
    RabbitQueue(settings.queue, declare=False), decoder=read_job, ack_policy=AckPolicy.NACK_ON_ERROR, no_reply=True
)
async def locate(request: Request) -> None:
    """Store the result, and publish reply and event. FastStream acknowledges afterwards."""
    answer = recipe.locate([request.job])[0]
    result = (await store(client, [(request.job.job_id, answer.result)]))[0]
    options = {"mandatory": False, "content_type": JSON}
    await asyncio.gather(
        broker.publish(result, queue=request.reply_to, correlation_id=request.correlation_id, **options),
        broker.publish(answer.event, exchange=events, routing_key=EVENT_KEY, **options),
    )


@app.after_startup
async def started() -> None:
    """Tell the parent process that the application has started consuming."""
    say_ready()


if __name__ == "__main__":
    uvloop.run(app.run())
