"""Collect the data for `heimdall top` from the queues, the workers' `info` replies and their `/metrics` endpoints."""

import asyncio
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

import aiohttp
from aio_pika.abc import AbstractConnection
from aio_pika.exceptions import ChannelNotFoundEntity
from aiormq.exceptions import ChannelAccessRefused
from yarl import URL

from heimdall.client.transport.channel import user_of, vhost_of
from heimdall.client.transport.control import REQUEST_S, Fleet, is_duplicate
from heimdall.errors import reason_of
from heimdall.infra.rabbitmq.alarm import AlarmWatch
from heimdall.infra.rabbitmq.connect import broker_errors, without_password
from heimdall.wire.control import CommandReply, Overload, ReceiverFigures, Rollback, Slowness
from heimdall.wire.job import EXCHANGE, UNROUTED
from heimdall_apps.cli.commands.ctl.status import SHARED_NAME, difference, parts_of, rollbacks_of
from heimdall_apps.cli.commands.top.figures import Reading, WorkerRates, figures, read_metrics
from heimdall_apps.cli.commands.top.receivers import Receiver, merged
from heimdall_apps.cli.management_api import get, queue_details
from worker.amqp.prefetch import MOST_CONSUMERS
from worker.amqp.topology import LETTER_QUEUES

_TIMEOUT: Final = aiohttp.ClientTimeout(total=5.0)


@dataclass(frozen=True, slots=True)
class QueueFigures:
    """Statistics of one queue. Unknown values are None.

    Attributes:
        present: whether the queue exists.
        ready: waiting messages.
        consumers: number of consumers. In a `View`, all those of one worker process count as one.
        unacked: delivered but unacknowledged messages.
        in_per_s, out_per_s: rates of published and acknowledged messages.
    """

    name: str
    ready: int | None = None
    consumers: int | None = None
    present: bool = True
    unacked: int | None = None
    in_per_s: float | None = None
    out_per_s: float | None = None


@dataclass(frozen=True, slots=True)
class WorkerFigures:
    """The state and statistics of one worker.

    Attributes:
        name: the worker's instance name, or the URL of its HTTP server.
        state: the state that the worker reported.
        serving: the version served in each role.
        measured: rates from the worker's `/metrics` endpoint, or None if unavailable.
    """

    name: str
    state: str
    serving: dict[str, str]
    measured: WorkerRates | None = None


@dataclass(frozen=True, slots=True)
class View:
    """A snapshot of all queues and workers.

    Attributes:
        problems: what could not be read, and why.
        rollbacks: versions that have an alias, but were rolled back.
        receivers: the health of each receiver, faulty ones first.
        slow: the workers that are much slower than the others. They are not among the problems, as they get few jobs.
        unanswered: how many worker processes consume the job queue, but did not reply in time.
        overloaded: the workers that give up jobs. They are not among the problems either, as they serve.
    """

    queues: list[QueueFigures]
    workers: list[WorkerFigures]
    problems: list[str]
    rollbacks: Sequence[Rollback] = ()
    receivers: Mapping[Receiver, ReceiverFigures] = field(default_factory=dict)
    slow: Mapping[str, Slowness] = field(default_factory=dict)
    unanswered: int = 0
    overloaded: Mapping[str, Overload] = field(default_factory=dict)

    def document(self) -> dict[str, Any]:
        """Return the snapshot as the JSON document that `--json` prints."""
        return {
            "queues": [_fields(queue) for queue in self.queues],
            "workers": [
                {
                    "worker": worker.name,
                    "state": worker.state,
                    "serving": worker.serving,
                    "jobs_per_s": worker.measured and worker.measured.jobs_per_s,
                    "errors_per_s": worker.measured and worker.measured.errors_per_s,
                    "p95_ms": worker.measured and worker.measured.p95_ms,
                    "in_flight": worker.measured and worker.measured.in_flight,
                }
                for worker in self.workers
            ],
            "problems": self.problems,
            "rollbacks": [rollback.model_dump() for rollback in self.rollbacks],
            "receivers": [
                {"receiver": name, "model": model, **health.model_dump()}
                for (name, model), health in self.receivers.items()
            ],
            "slow": [{"worker": name, **slowness.model_dump()} for name, slowness in self.slow.items()],
            "unanswered": self.unanswered,
            "overloaded": [{"worker": name, **overload.model_dump()} for name, overload in self.overloaded.items()],
        }


def _fields(queue: QueueFigures) -> dict[str, Any]:
    return {name: getattr(queue, name) for name in QueueFigures.__slots__}


class Sources:
    """Collects snapshots from the broker, its management API and the workers.

    Args:
        management_url: URL of the management API, with credentials and without `/api`. If None, the API is not used.
    """

    def __init__(
        self,
        connection: AbstractConnection,
        url: URL,
        queue: str,
        management_url: str | None,
        worker_urls: Sequence[str],
    ) -> None:
        self._connection = connection
        self._alarms = AlarmWatch(connection)
        self._vhost = vhost_of(url)
        self._user = user_of(url)
        self._queues = (queue, *LETTER_QUEUES, UNROUTED)
        self._management_url = management_url
        self._worker_urls = worker_urls
        self._readings: dict[str, Reading] = {}

    async def take_baseline(self) -> None:
        """Read the workers' counters, so that the next `look` has rates."""
        async with aiohttp.ClientSession(timeout=_TIMEOUT) as http:
            await self._measure(http, [])

    async def look(self) -> View:
        """Read all sources. Rates are relative to the previous call; the first call has none.

        Raises:
            BrokerUnreachable: the connection was lost, or a resource alarm has blocked it.
        """
        problems: list[str] = []
        with broker_errors("the connection was lost"):
            async with aiohttp.ClientSession(timeout=_TIMEOUT) as http:
                queues, measured = await asyncio.gather(
                    self._look_at_queues(http, problems), self._measure(http, problems)
                )
            answered = await self._alarms.unless_blocked(self._ask_workers(queues[0], problems))
        workers = _joined(answered, measured)
        slow = {name: reply.slow for name, reply in sorted(answered.items()) if reply.slow}
        overloaded = {name: reply.overload for name, reply in sorted(answered.items()) if reply.overload}
        unanswered = _unanswered(queues[0], answered)
        if queues[0].consumers:
            processes = sum(map(bool, _consumers_by_process(queues[0], answered))) + unanswered
            queues[0] = replace(queues[0], consumers=min(queues[0].consumers, processes))
        return View(
            queues, workers, problems, rollbacks_of(answered), merged(answered.values()), slow, unanswered, overloaded
        )

    async def _look_at_queues(self, http: aiohttp.ClientSession, problems: list[str]) -> list[QueueFigures]:
        queues = [await self._declare(name) for name in self._queues]
        if await self._lacks_exchange():
            problems.append(
                f"the exchange {EXCHANGE} is missing, so no job can be published: start a worker, which declares it"
            )
        if self._management_url is not None:
            try:
                queues = [await self._ask_management(http, self._management_url, queue) for queue in queues]
            except (aiohttp.ClientError, TimeoutError) as error:
                problems.append(f"management API: {reason_of(error)}")
        hidden = [queue.name for queue in queues if queue.present and queue.ready is None]
        if hidden:
            who = self._user or "this login"
            problems.append(
                f"{who} may not see {', '.join(hidden)} over AMQP: give a working --management-url to get the figures "
                "from the management API"
            )
        return queues

    async def _lacks_exchange(self) -> bool:
        try:
            async with self._connection.channel() as channel:
                await channel.declare_exchange(EXCHANGE, passive=True, timeout=REQUEST_S)
        except (ChannelAccessRefused, ChannelNotFoundEntity) as error:
            return isinstance(error, ChannelNotFoundEntity)
        return False

    async def _declare(self, name: str) -> QueueFigures:
        """Query a queue with a passive declaration. A separate channel is used, because an error closes the channel."""
        try:
            async with self._connection.channel() as channel:
                answer = (await channel.declare_queue(name, passive=True, timeout=REQUEST_S)).declaration_result
                return QueueFigures(name, answer.message_count, answer.consumer_count)
        except ChannelAccessRefused:  # Newer brokers require a permission for this.
            return QueueFigures(name)
        except ChannelNotFoundEntity:
            return QueueFigures(name, present=False)

    async def _ask_management(self, http: aiohttp.ClientSession, url: str, queue: QueueFigures) -> QueueFigures:
        """Fill in a queue's missing statistics from the management API, keeping the fresher values read over AMQP."""
        details = await queue_details(http, url, self._vhost, queue.name)
        if details is None:  # If AMQP knows the queue, the API has not noticed it yet.
            return queue if queue.ready is not None else replace(queue, present=False)
        stats = details.get("message_stats", {})
        return replace(
            queue,
            ready=details.get("messages_ready") if queue.ready is None else queue.ready,
            consumers=details.get("consumers") if queue.consumers is None else queue.consumers,
            unacked=details.get("messages_unacknowledged"),
            in_per_s=stats.get("publish_details", {}).get("rate"),
            out_per_s=stats.get("ack_details", {}).get("rate"),
        )

    async def _ask_workers(self, jobs: QueueFigures, problems: list[str]) -> dict[str, CommandReply]:
        """Ask the workers for their state. Wait for every consumer of `jobs`, because a slow worker replies late."""

        def is_complete(answers: Mapping[str, CommandReply]) -> bool:
            return bool(answers) and not _unanswered(jobs, answers)

        # On its own channel, which closes if no worker has created the control exchange yet.
        async with self._connection.channel(publisher_confirms=True, on_return_raises=True) as channel:
            fleet = Fleet(channel, self._user)
            await fleet.listen()
            answers = await fleet.roll_call(command="info", enough=is_complete)
        refused = sorted(name for name, answer in answers.items() if not answer.ok)
        problems += [f"{name} refuses: {answers[name].detail}" for name in refused]
        problems += [f"{name}: {SHARED_NAME}" for name in sorted(filter(is_duplicate, answers))]
        problems += [f"{name}: {found}" for name, reply in sorted(answers.items()) if (found := difference(reply))]
        problems += _split_stores(answers)
        return answers

    async def _measure(self, http: aiohttp.ClientSession, problems: list[str]) -> dict[str, WorkerRates]:
        results = await asyncio.gather(*(self._measure_one(http, url) for url in self._worker_urls))
        names = [without_password(URL(url)) for url in self._worker_urls]
        problems += [
            f"{name}: {result}" for name, result in zip(names, results, strict=True) if isinstance(result, str)
        ]
        return {name: result for name, result in zip(names, results, strict=True) if isinstance(result, WorkerRates)}

    async def _measure_one(self, http: aiohttp.ClientSession, url: str) -> WorkerRates | str:
        try:
            async with get(http, url, "/metrics") as answer:
                answer.raise_for_status()
                reading = read_metrics(await answer.text(), time.monotonic())
        except (aiohttp.ClientError, TimeoutError, ValueError) as error:
            self._readings.pop(url, None)
            return reason_of(error)
        before = self._readings.get(url, reading)
        self._readings[url] = reading
        return figures(before, reading)


def _consumers_by_process(jobs: QueueFigures, answers: Mapping[str, CommandReply]) -> list[int]:
    """Return how many consumers of the job queue each process has that replied."""
    return [reply.consumers or 0 for reply in answers.values() if reply.queue == jobs.name]


def _unanswered(jobs: QueueFigures, answers: Mapping[str, CommandReply]) -> int:
    """Count the processes that consume the job queue, but have not replied.

    The broker counts only consumers. A silent process is taken to have as many as those that replied, or else the
    default number.
    """
    known = _consumers_by_process(jobs, answers)
    each = max((count for count in known if count > 1), default=MOST_CONSUMERS)
    return -(-max(0, (jobs.consumers or 0) - sum(known)) // each)


def _split_stores(answers: Mapping[str, CommandReply]) -> list[str]:
    """Describe each queue whose workers store their outcomes in more than one Redis database."""
    by_queue: dict[str, dict[str, list[str]]] = {}
    for name, reply in sorted(answers.items()):
        if reply.queue is not None and reply.redis_marker is not None:
            by_queue.setdefault(reply.queue, {}).setdefault(reply.redis_marker, []).append(name)
    problems = []
    for queue, by_database in by_queue.items():
        majority, *others = sorted(by_database.values(), key=len, reverse=True)
        problems += [
            f"{', '.join(names)}: the Redis database differs from that of {', '.join(majority)}, so some results of "
            f"{queue} cannot be looked up: give all its workers the same HEIMDALL_REDIS_URL. `heimdall doctor` shows "
            "which of them use yours"
            for names in others
        ]
    return problems


def _joined(answered: dict[str, CommandReply], measured: dict[str, WorkerRates]) -> list[WorkerFigures]:
    """Merge the workers' `info` replies and their `/metrics` statistics into one row per worker."""
    by_name = {rates.name: rates for rates in measured.values() if rates.name is not None}
    rows = [
        WorkerFigures(name, reply.state, parts_of(reply), by_name.get(name)) for name, reply in sorted(answered.items())
    ]
    others = [(url, rates) for url, rates in measured.items() if rates.name is None or rates.name not in answered]
    rows += [
        WorkerFigures(rates.name or url, "takes jobs" if rates.consuming else "takes none", dict(rates.serving), rates)
        for url, rates in sorted(others)
    ]
    return rows
