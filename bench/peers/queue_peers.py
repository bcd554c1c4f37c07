"""Competing frameworks that consume jobs directly from the queue."""

import pickle
from collections.abc import Sequence
from typing import Any, Final

from bench.peers.peer import Command, Peer, RunSettings, Wire
from bench.recipe import RawJob

TASK: Final = "locate"
"""The task name used with task queue frameworks such as Celery."""


def as_celery_task(job: RawJob) -> Wire:
    """Encode a job as a Celery task message (protocol version 2), with the recording as keyword arguments.

    It is pickled, because Celery's JSON would encode the bytes as base64.
    """
    arguments = {"job_id": job.job_id, "sigmf": job.sigmf, "body": job.body}
    embedded = {"callbacks": None, "errbacks": None, "chain": None, "chord": None}
    headers: dict[str, Any] = {"lang": "py", "task": TASK, "id": job.job_id, "root_id": job.job_id, "retries": 0}
    properties = {
        "message_id": job.job_id,
        "content_type": "application/x-python-serialize",
        "content_encoding": "binary",
    }
    return Wire(pickle.dumps(((), arguments, embedded), protocol=5), headers, properties)


def as_taskiq_message(job: RawJob) -> Wire:
    """Encode a job as the message that taskiq's own client would send."""
    message: dict[str, Any] = {
        "task_id": job.job_id,
        "task_name": TASK,
        "labels": {},
        "labels_types": None,
        "args": [],
        "kwargs": {"job_id": job.job_id, "sigmf": job.sigmf, "body": job.body},
    }
    headers = {"task_id": job.job_id, "task_name": TASK}
    return Wire(pickle.dumps(message, protocol=5), headers, {"message_id": job.job_id})


def as_dramatiq_message(job: RawJob) -> Wire:
    """Encode a job as the message that dramatiq's own client would send."""
    message: dict[str, Any] = {
        "queue_name": "",
        "actor_name": TASK,
        "args": (),
        "kwargs": {"job_id": job.job_id, "sigmf": job.sigmf, "body": job.body},
        "options": {},
        "message_id": job.job_id,
        "message_timestamp": 0,
    }
    return Wire(pickle.dumps(message, protocol=5), {}, {"message_id": job.job_id})


def _worker(peer: Peer, settings: RunSettings) -> Sequence[Command]:
    argv = (peer.program("python"), "-m", f"{peer.module}.worker")
    return [Command(peer.name, argv, settings.environment())]


def _celery(peer: Peer, settings: RunSettings) -> Sequence[Command]:
    quiet = ("--without-gossip", "--without-mingle", "--without-heartbeat", "--loglevel", "WARNING")
    argv = (peer.program("celery"), "--app", f"{peer.module}.worker", "worker", "--pool", "solo", "-c", "1", *quiet)
    # As root, Celery refuses pickles, since every publisher could run code. Here, only the benchmark publishes.
    return [Command(peer.name, argv, settings.environment() | {"C_FORCE_ROOT": "1"})]


def _taskiq(peer: Peer, settings: RunSettings) -> Sequence[Command]:
    at_once = str(settings.max_batch)
    limits = ("--workers", "1", "--max-async-tasks", at_once, "--max-prefetch", str(3 * settings.max_batch))
    options = (*limits, "--ack-type", "when_executed", "--no-parse", "--log-level", "WARNING")
    argv = (peer.program("taskiq"), "worker", f"{peer.module}.worker:broker", *options)
    return [Command(peer.name, argv, settings.environment())]


QUEUE_PEERS: Final[Sequence[Peer]] = (
    Peer(
        name="aio_pika_rpc",
        kind="queue",
        start=_worker,
        settings={
            "form": "the RPC server of aio-pika's tutorial: one message after the other from the queue's iterator, "
            "processed, replied through the default exchange, acknowledged by `process()`",
            "prefetch": "four batches, as the worker's: the next message is always there already",
            "publishes": "reply and event are published together and awaited together, one wait instead of two",
            "event loop": "uvloop, as the worker's",
        },
    ),
    Peer(
        name="faststream",
        kind="queue",
        start=_worker,
        settings={
            "form": "RabbitBroker with one subscriber, which publishes reply and event itself and awaits both confirms "
            "together; a returned reply would be published only after the event. Batch subscribers are not offered for "
            "RabbitMQ, so jobs are computed one by one",
            "prefetch": "four batches, on the default channel: handlers of that many messages run at once, "
            "so that waits for confirms overlap",
            "apply_types": "False: no pydantic validation of arguments, which its performance advice switches off",
            "decoder": "custom, straight from the delivery to the job",
            "logger": "None: no log line per message",
            "ack_policy": "NACK_ON_ERROR: acknowledged after the reply is confirmed",
            "event loop": "uvloop",
        },
    ),
    Peer(
        name="celery_batches",
        kind="queue",
        start=_celery,
        encode=as_celery_task,
        settings={
            "form": "Batches task with flush_every = the batch size and flush_interval = 50 ms, with which it drains "
            "faster than with the window of the others",
            "acks_late": "True: acknowledged after the batch's task has ended",
            "worker_prefetch_multiplier": "four batches; its page asks for more than flush_every",
            "pool": "solo: one process computes where it consumes, so no body is pickled to a child",
            "serializer": "pickle: bodies are binary, and JSON would carry them as base64",
            "results": "in Redis under the job's own key, one pipeline per batch; no second copy in the backend's form",
            "confirms": "of a whole batch awaited together on the AMQP channel, "
            "where Celery's own confirm_publish waits for each",
            "gossip, mingle, heartbeat, events": "off, as for one worker that nobody watches",
        },
    ),
    Peer(
        name="taskiq",
        kind="queue",
        start=_taskiq,
        encode=as_taskiq_message,
        settings={
            "form": "AioPikaBroker with one task; the queue exists and is not declared",
            "workers": "1 process, as every peer",
            "max-async-tasks, max-prefetch, qos": "a batch at once and three more waiting, so that waits overlap",
            "ack-type": "when_executed: the task itself stores, replies and tells, so its end is the outcome",
            "serializer": "pickle, one of its own: bodies are binary, and JSON cannot carry them",
            "no-parse": "arguments are not validated by pydantic",
            "result backend": "none: the result is stored under the job's own key by the task",
            "event loop": "uvloop, which it installs where it finds it",
        },
    ),
    Peer(
        name="dramatiq",
        kind="queue",
        start=_worker,
        encode=as_dramatiq_message,
        settings={
            "form": "RabbitmqBroker with one actor; the queue exists and is not declared",
            "worker_threads": "8, the default: their waits overlap",
            "prefetch": "four batches, as the worker's",
            "middleware": "none: jobs have no retries, time limits or callbacks",
            "encoder": "pickle, one of its own: bodies are binary, and JSON cannot carry them",
            "confirm_delivery": "True: each thread publishes reply and event on its own channel and awaits both",
        },
    ),
)
