"""The asynchronous RabbitMQ client, which submits jobs and optionally waits for their results."""

import asyncio
import logging
import sys
from collections.abc import AsyncIterable, Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from types import TracebackType
from typing import Any, Final, Self, Unpack, cast

from heimdall.client.claim_store import ClaimStore
from heimdall.client.options import (
    DEFAULT_OUTSTANDING,
    DEFAULT_PATIENCE_S,
    JobOptions,
    PublishOptions,
    check_options,
    places,
    time_limit_s,
    with_priority,
)
from heimdall.client.steps.cut import batches_of
from heimdall.client.steps.job_ids import DistinctJobIds
from heimdall.client.steps.pipeline import Request, after_transport, before_transport, refuse_shared_job_id, with_job_id
from heimdall.client.steps.pool import with_pool
from heimdall.client.steps.prepare import Locatable, transmission_of
from heimdall.client.steps.queue import QueueTransport, is_batch
from heimdall.client.steps.review import Review
from heimdall.client.transport.job_message import MAX_BODY_BYTES, JobMessage, with_claim
from heimdall.client.transport.publisher import Sender
from heimdall.client.transport.reconnecting import DEFAULT_CONNECT_TIMEOUT_S, Connection
from heimdall.client.transport.replies import RawReply
from heimdall.client.transport.rpc import RpcClient
from heimdall.errors import CaptureError, HeimdallError
from heimdall.inputs.job.capture import Capture
from heimdall.inputs.job.omissions import InputReport, log_summary
from heimdall.inputs.job.transmission import Transmission
from heimdall.inputs.receivers.listed import clock_of
from heimdall.wire.job import ROUTING_KEY, Arrivals
from heimdall.wire.result import BatchResult, JobResult, LocalizationResult

logger = logging.getLogger(__name__)

DEFAULT_CONCURRENCY: Final = 32
_SEVERAL_SAMPLES: Final = "the capture has windows: use locate_batch, which locates each of them"


class HeimdallClient:
    """Locates captures via RabbitMQ.

    A client has one connection and supports any number of concurrent calls. It restores a lost connection, and
    publishes unanswered and unconfirmed jobs again under the same job id.

    Args:
        url: `amqp://user:password@host:port/vhost` or `amqps://...`. For a cluster, separate the URLs by spaces.
        connect_timeout: how long to keep trying to connect, in seconds. If you set it, it also limits reconnecting,
            which otherwise goes on until the call's own `timeout`. None is no limit.
        routing_key: the `HEIMDALL_ROUTING_KEY` of the workers to ask, such as `localize.vhf` for a second model.

    Examples:
        >>> async def main():
        ...     async with heimdall.HeimdallClient(os.environ["HEIMDALL_AMQP_URL"]) as client:
        ...         return await client.locate(heimdall.load("examples/scene.sigmf-meta"), timeout=60)
        >>> round(asyncio.run(main()).position.latitude, 2)
        45.11
    """

    def __init__(
        self, url: str, *, connect_timeout: float | None = DEFAULT_CONNECT_TIMEOUT_S, routing_key: str = ROUTING_KEY
    ) -> None:
        self._asker = RpcClient()
        self._connection = Connection(
            url, time_limit_s("connect_timeout", connect_timeout), self._asker.on_reply, routing_key
        )
        self._transport = QueueTransport(self)

    def __repr__(self) -> str:
        return f"<{type(self).__name__}: {self._connection}, routing key {self._connection.routing_key}>"

    async def __aenter__(self) -> Self:
        """Connect.

        Raises:
            BrokerUnreachable: no connection within `connect_timeout`.
        """
        await self._connection.open()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._connection.close()

    async def locate(self, capture: Locatable, **options: Unpack[JobOptions]) -> LocalizationResult:
        """Locate the transmitter in a capture, or from its times of arrival.

        Args:
            capture: what to locate. For a capture with `windows`, use `locate_batch`.
            **options: see `JobOptions`.

        Raises:
            CaptureError: the capture is not valid; nothing was sent.
            LocalizationError: the worker could not locate it; the error says why.
            LocalizationTimeout: no answer in time.
            PublishRefused: the broker refused the job.
            BrokerUnreachable: the connection was lost and not restored.
            BadReply: the reply is not valid.
        """
        if is_batch(transmission_of(capture).job):
            raise CaptureError(_SEVERAL_SAMPLES)
        answer = await self.request(capture, **options)
        assert isinstance(answer, LocalizationResult)
        return answer

    async def locate_batch(self, capture: Capture, **options: Unpack[JobOptions]) -> BatchResult:
        """Locate each of a capture's `windows` in one job. Raises the same errors as `locate`.

        Returns:
            A prediction or a problem per window, in order.
        """
        if not is_batch(transmission_of(capture).job):
            raise CaptureError("the capture has no windows: set Capture.windows, or use locate")
        answer = await self.request(capture, **options)
        assert isinstance(answer, BatchResult)
        return answer

    async def locate_many(
        self, captures: Iterable[Locatable], *, concurrency: int = DEFAULT_CONCURRENCY, **options: Unpack[JobOptions]
    ) -> list[LocalizationResult | HeimdallError]:
        """Locate many captures concurrently, each as a job.

        Args:
            captures: any iterable. Recordings are read from it lazily, as jobs finish. Times of arrival are read and
                checked in batches of a few hundred.
            concurrency: maximum number of jobs in progress at a time.
            **options: see `JobOptions`. To choose job ids, set them on `Transmission` objects instead of passing
                `job_id`.

        Returns:
            For each capture, in order, its result or the error that `locate` would raise.

        Raises:
            CaptureError: `job_id` is given, which names only one job.
        """
        jobs = ConcurrentJobs(self, concurrency, options)
        try:
            for batch in jobs.batches(captures):
                await jobs.start(batch)
            return await jobs.results()
        finally:
            await jobs.cancel()

    async def request(self, capture: Locatable, **options: Unpack[JobOptions]) -> JobResult:
        """Locate a capture, as a single or batch job. Raises the same errors as `locate`."""
        check_options(options, JobOptions.__annotations__)
        (request,) = await _requests([with_job_id(capture, options.get("job_id"))], options)
        answer = await self._transport.result(request, with_priority(options, "urgent"))
        (outcome,) = after_transport([request], [answer], report=options.get("report"))
        return cast(JobResult, outcome.result)

    async def ask(self, job: JobMessage, *, timeout: float | None, attempt_timeout: float | None = None) -> RawReply:
        """Publish a job, and return the worker's reply unparsed.

        Args:
            job: a message from `make_job`, with the default reply address and this client's `user`.
            timeout: total time allowed, including retries and reconnections, in seconds, or None for no limit.
            attempt_timeout: see `JobOptions`.

        Raises:
            LocalizationTimeout: no answer in time.
            PublishRefused: the broker refused the job.
            BrokerUnreachable: the connection was lost and not restored.
        """
        limit_s = time_limit_s("timeout", timeout)
        return await self._asker.ask(self._connection, job, timeout=limit_s, attempt_timeout=attempt_timeout)

    async def publish(self, capture: Locatable, *, job_id: str | None = None, **options: Unpack[PublishOptions]) -> str:
        """Publish a capture as a job, and return once the broker has confirmed it.

        A worker will later store the result or error in Redis, and publish it as an event.

        Waits up to `patience_s` for a full queue or a lost connection.

        Args:
            capture: what to locate. It must have the model's sample rate, or the job fails later.
            job_id: 1 to 128 characters of `[A-Za-z0-9._-]`. The default is the `Transmission`'s id, or a new id.
            **options: see `PublishOptions`.

        Returns:
            The job id, to look up the outcome.

        Raises:
            CaptureError: the capture is not valid; nothing was sent.
            PublishRefused: the broker refuses the job.
            BrokerUnreachable: no connection.
            HeimdallError: a large body could not be written to the claim store.
        """
        job = await self.prepared(capture, job_id, options)
        await self.sender(patience_s=_patience_s(options)).send(job)
        return job.job_id

    async def publish_many(
        self,
        captures: Iterable[Locatable] | AsyncIterable[Locatable],
        *,
        outstanding: int = DEFAULT_OUTSTANDING,
        confirmed: Callable[[str], None] | None = None,
        **options: Unpack[PublishOptions],
    ) -> list[str]:
        """Publish each capture as a job, without waiting for one job's confirmation before sending the next.

        Args:
            captures: any iterable, consumed as the broker confirms jobs.
            outstanding: maximum number of unconfirmed jobs.
            confirmed: called with each job id once the broker has the job.
            **options: see `PublishOptions`.

        Returns:
            The job ids in the order of the captures.

        Raises:
            HeimdallError: as `publish` does. Jobs that were confirmed stay published.
        """
        jobs = PublishedJobs(self, outstanding, confirmed, options)
        try:
            async for capture in _iterate_async(captures):
                await jobs.submit(capture)
            return await jobs.confirmed_ids()
        finally:
            await jobs.cancel()

    @property
    def user(self) -> str | None:
        """The user name that is sent as each job's `user_id`, or None with certificate authentication."""
        return self._connection.user

    def sender(self, *, outstanding: int = DEFAULT_OUTSTANDING, patience_s: float = DEFAULT_PATIENCE_S) -> Sender:
        """Create a `Sender`, which publishes jobs with confirms and retries over this client's connection."""
        return Sender(self._connection, outstanding=outstanding, patience_s=patience_s)

    async def prepared(self, capture: Locatable, job_id: str | None, options: PublishOptions) -> JobMessage:
        """Build a job message without a reply address, for use by `publish`.

        A large body is first uploaded to the claim-check store, and the message carries only a reference to it.
        """
        check_options(options, PublishOptions.__annotations__)
        (request,) = await _requests([with_job_id(capture, job_id)], options)
        store = options.get("store")
        job = self._transport.message(
            request,
            options,
            deadline_ms=options.get("deadline_ms"),
            reply_to=None,
            max_body_bytes=MAX_BODY_BYTES if store is None else sys.maxsize,
        )
        if store is None or isinstance(request.transmission.job, Arrivals) or len(job.body) <= store.above_bytes:
            return job
        return await self._deposited(job, store)

    async def _deposited(self, job: JobMessage, store: ClaimStore) -> JobMessage:
        return with_claim(job, await store.deposit(job.body))


class ConcurrentJobs:
    """Runs the concurrent jobs of one `locate_many` call.

    The caller passes in the batches, so that the input iterable is read in the caller's thread.
    """

    def __init__(self, client: HeimdallClient, concurrency: int, options: JobOptions) -> None:
        check_options(options, JobOptions.__annotations__)
        refuse_shared_job_id(options)
        self._transport = QueueTransport(client)
        self._is_own_report = options.get("report") is None
        self._report = options.get("report") or InputReport()
        self._options: JobOptions = with_priority(with_pool(options), "normal") | {"report": self._report}
        self._slots = places(concurrency)
        self._review = Review(self._report)
        self._distinct = DistinctJobIds()
        self._started: list[tuple[list[Request], list[asyncio.Task[JobResult | HeimdallError]]]] = []

    def batches(self, captures: Iterable[Locatable]) -> Iterator[list[Transmission]]:
        """Group the input into batches to pass to `start`."""
        return batches_of(map(self._single, captures), ahead=False)

    async def start(self, batch: list[Transmission]) -> None:
        """Start the jobs of a batch, waiting whenever the concurrency limit is reached."""
        try:
            requests = await _requests(batch, self._options, self._review)
        except CaptureError as error:
            requests = [Request(replace(transmission, job=error), None) for transmission in batch]
        tasks: list[asyncio.Task[JobResult | HeimdallError]] = []
        self._started.append((requests, tasks))
        for request in requests:
            if request.error is None:
                await self._slots.acquire()
                task = asyncio.create_task(self._transport.answer(request, self._options))
                task.add_done_callback(lambda _: self._slots.release())
                tasks.append(task)

    async def results(self) -> list[LocalizationResult | HeimdallError]:
        """Wait for all jobs, and return each one's result or error in the order of the input."""
        outcomes = []
        for requests, tasks in self._started:
            outcomes += after_transport(requests, await asyncio.gather(*tasks), self._review, self._report)
        if self._is_own_report:
            log_summary(self._report)
        return [outcome.error or cast(LocalizationResult, outcome.result) for outcome in outcomes]

    async def cancel(self) -> None:
        """Stop waiting for the jobs that no worker has replied to yet."""
        for _, tasks in self._started:
            for task in tasks:
                task.cancel()

    def _single(self, capture: Locatable) -> Transmission:
        transmission = self._distinct.assign(transmission_of(capture))
        return replace(transmission, job=CaptureError(_SEVERAL_SAMPLES)) if is_batch(transmission.job) else transmission


class PublishedJobs:
    """Publishes the jobs of one `publish_many` call.

    The caller passes in the captures, so that the input iterable is read in the caller's thread.
    """

    def __init__(
        self, client: HeimdallClient, outstanding: int, confirmed: Callable[[str], None] | None, options: PublishOptions
    ) -> None:
        self._client = client
        self._sender = client.sender(outstanding=outstanding, patience_s=_patience_s(options))
        self._confirmed = confirmed or (lambda _: None)
        self._options = options
        self._distinct = DistinctJobIds()
        self._job_ids: list[str] = []

    async def submit(self, capture: Locatable) -> None:
        """Start publishing a capture, first waiting if too many earlier jobs are still unconfirmed."""
        job = await self._client.prepared(self._distinct.assign(transmission_of(capture)), None, self._options)
        await self._sender.submit(job, partial(self._confirmed, job.job_id))
        self._job_ids.append(job.job_id)

    async def confirmed_ids(self) -> list[str]:
        """Wait until the broker has confirmed all jobs, and return their ids in the order of the input."""
        await self._sender.drain()
        return self._job_ids

    async def cancel(self) -> None:
        """Stop retrying the jobs that are still unconfirmed."""
        await self._sender.close()


def set_connect_timeout(client: HeimdallClient, timeout: float | None) -> None:
    """Replace the `connect_timeout` that a client was made with."""
    client._connection.timeout = time_limit_s("connect_timeout", timeout)  # noqa: SLF001 - for `BlockingClient`


def _patience_s(options: PublishOptions) -> float:
    return time_limit_s("patience_s", options.get("patience_s", DEFAULT_PATIENCE_S))


async def _requests(
    batch: list[Transmission], options: Mapping[str, Any], review: Review | None = None
) -> list[Request]:
    """Prepare a batch for sending. Clock-drift compensation is slow, so it runs in a thread."""
    captures = [transmission.job for transmission in batch if isinstance(transmission.job, Capture)]
    if any(clock_of(receiver) for capture in captures for receiver in capture.receivers):
        return await asyncio.to_thread(before_transport, batch, options, review)
    return before_transport(batch, options, review)


async def _iterate_async(
    captures: Iterable[Locatable] | AsyncIterable[Locatable],
) -> AsyncIterable[Locatable]:
    if isinstance(captures, AsyncIterable):
        async for capture in captures:
            yield capture
        return
    for capture in captures:
        yield capture
