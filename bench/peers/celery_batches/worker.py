"""A Celery application with one task that processes batches."""

# mypy: disable-error-code="import-not-found, untyped-decorator, no-any-unimported"
# The library is installed in the peer's own environment, not in the one that checks types.

from collections.abc import Sequence
from typing import Any

import redis
from celery import Celery
from celery.signals import worker_ready
from celery_batches import Batches
from kombu import Queue

from bench.peers.celery_batches.confirms import ConfirmedPublisher
from bench.peers.outcomes import EVENT_KEY, say_ready, store_now
from bench.peers.peer import RunSettings
from bench.peers.queue_peers import TASK
from bench.recipe import RawJob, Recipe

settings = RunSettings.from_environment()
recipe = Recipe(settings.model, settings.threads)
client = redis.Redis.from_url(settings.redis_url)
publisher = ConfirmedPublisher(settings.amqp_url)
app = Celery("peer", broker=settings.amqp_url)
app.conf.update(
    task_queues=[Queue(settings.queue, queue_arguments={"x-queue-type": "quorum"}, no_declare=True)],
    task_default_queue=settings.queue,
    # Quorum queues do not support a prefetch count for a whole channel, so Celery must set it for each consumer.
    worker_detect_quorum_queues=True,
    worker_prefetch_multiplier=settings.prefetch,
    broker_native_delayed_delivery_queue_type="classic",
    accept_content=["pickle"],
    task_acks_late=True,
    task_ignore_result=True,
    worker_hijack_root_logger=False,
    worker_redirect_stdouts=False,
)


FLUSH_INTERVAL_S = 0.05
"""The time in seconds for which Celery collects jobs before it processes them as a batch.

The other frameworks use 5 ms, but with that interval Celery sometimes processes a half-received batch.
"""


@app.task(name=TASK, base=Batches, flush_every=settings.max_batch, flush_interval=FLUSH_INTERVAL_S, acks_late=True)
def locate(requests: Sequence[Any]) -> None:
    """Compute a batch, store its results, and publish replies and events. Celery acknowledges afterwards."""
    jobs = [RawJob(**request.kwargs) for request in requests]
    answers = recipe.locate(jobs)
    stored = store_now(client, [(job.job_id, a.result) for job, a in zip(jobs, answers, strict=True)])
    for request, result, answer in zip(requests, stored, answers, strict=True):
        publisher.send(result, "", request.reply_to or "", correlation_id=request.correlation_id)
        publisher.send(answer.event, settings.events_exchange, EVENT_KEY)
    publisher.wait()


@worker_ready.connect
def started(**_: Any) -> None:
    """Tell the parent process that the worker has started consuming."""
    say_ready()
