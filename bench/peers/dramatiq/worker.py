"""A dramatiq broker with one actor."""

# mypy: disable-error-code="import-not-found, import-untyped, untyped-decorator, misc, no-any-unimported"
# The library is installed in the peer's own environment, not in the one that checks types.

import threading
from collections.abc import Iterator
from typing import Any

import dramatiq
import pika
import redis
from dramatiq.brokers.rabbitmq import RabbitmqBroker

from bench.peers.outcomes import EVENT_KEY, JSON, say_ready, store_now
from bench.peers.peer import RunSettings
from bench.peers.queue_peers import TASK
from bench.recipe import RawJob, Recipe

settings = RunSettings.from_environment()
mine = threading.local()
client = redis.Redis.from_url(settings.redis_url)
reply_to: dict[str, pika.BasicProperties] = {}


class ExistingQueue(RabbitmqBroker):
    """A broker that uses an existing queue, and records each job's reply address because actors do not receive it."""

    def consume(self, queue_name: str, prefetch: int = 1, timeout: int = 5000) -> Any:  # noqa: ARG002 - like the others
        """Create a consumer without declaring the queue, using the same prefetch count as all benchmarked programs."""
        consumer = self.consumer_class(self, queue_name, settings.prefetch, timeout)
        consumer.iterator = self._remembered(consumer.iterator)
        return consumer

    def declare_queue(self, queue_name: str, *, ensure: bool = False) -> None:  # noqa: ARG002 - like the overridden one
        """Register the queue without declaring it. By default, dramatiq would declare a classic and a delay queue."""
        self.queues.add(queue_name)

    def _remembered(self, deliveries: Iterator[Any]) -> Iterator[Any]:
        say_ready()
        for method, properties, body in deliveries:
            if properties is not None:
                reply_to[properties.message_id] = properties
            yield method, properties, body


class Encoder(dramatiq.PickleEncoder):
    """An encoder that adds the queue name to each decoded message. dramatiq needs the name to acknowledge the job."""

    def decode(self, data: bytes) -> Any:
        """Decode a message."""
        return super().decode(data) | {"queue_name": settings.queue}


broker = ExistingQueue(url=settings.amqp_url, confirm_delivery=True, middleware=[])
dramatiq.set_broker(broker)
dramatiq.set_encoder(Encoder())


@dramatiq.actor(actor_name=TASK, queue_name=settings.queue)
def locate(job_id: str, sigmf: str, body: bytes) -> None:
    """Store the result of one job, and publish reply and event. dramatiq acknowledges afterwards."""
    if not hasattr(mine, "recipe"):  # Each thread needs its own, because a recipe keeps the state of its last batch.
        mine.recipe = Recipe(settings.model, settings.threads)
    [answer] = mine.recipe.locate([RawJob(job_id, sigmf, body)])
    [result] = store_now(client, [(job_id, answer.result)])
    requester = reply_to.pop(job_id)
    about = pika.BasicProperties(content_type=JSON, correlation_id=requester.correlation_id)
    broker.channel.basic_publish("", requester.reply_to, result, about)
    broker.channel.basic_publish(settings.events_exchange, EVENT_KEY, answer.event, pika.BasicProperties(JSON))


if __name__ == "__main__":
    dramatiq.Worker(broker, queues={settings.queue}).start()
    threading.Event().wait()
