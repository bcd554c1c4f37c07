"""The asynchronous client: locate captures, or publish them for others to follow."""

import asyncio
import logging
import math
import sys
import time
from collections.abc import AsyncIterable, Callable, Iterable, Mapping
from functools import partial
from itertools import chain
from types import TracebackType
from typing import Any, Self, Unpack, cast

from heimdall.amqp.job_message import MAX_BODY_BYTES, JobMessage, make_job, resampled_id, with_claim
from heimdall.amqp.publisher import Sender
from heimdall.amqp.reconnecting import Connection
from heimdall.amqp.replies import WITHIN_UNKNOWN, RawReply, noting_unused_within, read_reply, unused_statements
from heimdall.amqp.rpc import RpcClient
from heimdall.capture import Capture
from heimdall.errors import CaptureError, HeimdallError, LocalizationError
from heimdall.files.load import JOB_BYTES, fit
from heimdall.iq import sample_bytes
from heimdall.options import (
    DEFAULT_OUTSTANDING,
    DEFAULT_PATIENCE_S,
    DEFAULT_TIMEOUT_S,
    CommonOptions,
    JobOptions,
    PublishOptions,
    check_options,
    places,
)
from heimdall.receivers.listed import clock_of
from heimdall.steps.complete import Outcome
from heimdall.steps.cut import batches_of
from heimdall.steps.prepare import Locatable, job_of, prepared, transmission_of, within_of
from heimdall.steps.review import Review
from heimdall.transmission import Transmission
from heimdall.wire.job import Arrivals
from heimdall.wire.problems import ErrorCode, model_rate
from heimdall.wire.result import BatchResult, JobResult, LocalizationResult

logger = logging.getLogger(__name__)


class HeimdallClient:
    """Locates captures via RabbitMQ.

    A client has one connection and supports any number of concurrent calls. It restores a lost connection, and
    publishes unanswered and unconfirmed jobs again under the same job id.

    Args:
        url: `amqp://user:password@host:port/vhost`, or `amqps://`; for a cluster several, separated by white space.
        connect_timeout: for connecting, with retries, seconds.

    Example:
        >>> async with HeimdallClient("amqp://localhost") as client:  # doctest: +SKIP
        ...     result = await client.locate(capture, timeout=10)
    """

    def __init__(self, url: str, *, connect_timeout: float = DEFAULT_TIMEOUT_S) -> None:
        self._asker = RpcClient()
        self._connection = Connection(url, connect_timeout, self._asker.on_reply)
        self._warned_of: set[str] = set()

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
            capture: to locate.
            **options: see `JobOptions`.

        Raises:
            CaptureError: the capture is not valid; nothing was sent.
            LocalizationError: the worker could not locate it; the error says why.
            LocalizationTimeout: no answer in time.
            PublishRefused: the broker refused the job.
            BrokerUnreachable: the connection was lost and not restored.
            BadReply: the reply is not valid.
        """
        if _is_batch(transmission_of(capture).job):
            raise CaptureError("the capture names several samples to locate: use locate_batch")
        answer = await self.request(capture, **options)
        assert isinstance(answer, LocalizationResult)
        return answer

    async def locate_batch(self, capture: Capture, **options: Unpack[JobOptions]) -> BatchResult:
        """Locate each of a capture's `windows` in one job. Raises the same errors as `locate`.

        Returns:
            A prediction or a problem per window, in order.
        """
        if not capture.windows:
            raise CaptureError("the capture names no samples to locate: give it windows, or use locate")
        answer = await self.request(capture, **options)
        assert isinstance(answer, BatchResult)
        return answer

    async def locate_many(
        self, captures: Iterable[Locatable], *, concurrency: int = 32, **options: Unpack[JobOptions]
    ) -> list[LocalizationResult | HeimdallError]:
        """Locate many captures concurrently, each as a job.

        Args:
            captures: any iterable, consumed as jobs end; time stamps some hundred ahead, and checked together.
            concurrency: maximum number of jobs at a time.
            **options: for each job, see `JobOptions`; do not use `job_id`.

        Returns:
            For each capture, in order, its result or the error that `locate` would raise.
        """
        free, review = places(concurrency), Review()
        tasks: list[list[asyncio.Task[Outcome]]] = []

        async def outcome(one: Transmission) -> Outcome:
            try:
                within = within_of(options.get("within"), one)
                own = options | {"within": within} if within else options
                answer = one.job if isinstance(one.job, HeimdallError) else await self.locate(one.job, **own)
                return Outcome(one, answer).complete()
            except HeimdallError as error:
                return Outcome(one, error)
            finally:
                free.release()

        try:
            for batch in batches_of(map(transmission_of, captures), ahead=False):
                tasks.append([])
                for one in review.before(batch):
                    await free.acquire()
                    tasks[-1].append(asyncio.create_task(outcome(one)))
            outcomes = [one for of_batch in tasks for one in review.after(await asyncio.gather(*of_batch))]
        finally:
            for task in chain(*tasks):  # Only if there was an error, some have not ended.
                task.cancel()
        for note in review.notes():
            logger.warning("%s", note)
        return [one.error or cast(LocalizationResult, one.result) for one in outcomes]

    async def request(self, capture: Locatable, **options: Unpack[JobOptions]) -> JobResult:
        """Locate a capture, as a single or batch job. Raises the same errors as `locate`."""
        check_options(options, JobOptions.__annotations__)
        one = await _prepared(capture)
        options["within"] = within_of(options.get("within"), one)
        return cast(JobResult, Outcome(one, await self._request(job_of(one), options)).complete().result)

    async def _request(self, capture: Capture | Arrivals, options: JobOptions) -> JobResult:
        timeout = options.get("timeout", DEFAULT_TIMEOUT_S)
        ends = time.monotonic() + timeout
        try:
            return await self._ask(capture, timeout, options)
        except LocalizationError as error:
            rate = _wanted_rate(error, resample=options.get("resample", False))
            if rate is None or isinstance(capture, Arrivals):
                raise
            # The old id keeps its stored error, so the resampled capture needs a new one.
            again: JobOptions = {**options, "job_id": resampled_id(error.problem.job_id)}
        logger.info("the model takes %.12g S/s, not %.12g: resampled and sent again", rate, capture.sample_rate)
        left = max(0.0, ends - time.monotonic())  # Resampling here is no waiting for a worker.
        capture = await asyncio.to_thread(_resampled, capture, rate)
        return await self._ask(capture, left, again)

    async def ask(self, job: JobMessage, *, timeout: float, attempt_timeout: float | None = None) -> RawReply:
        """Publish a job, and return the worker's reply unparsed.

        Args:
            job: with `make_job`'s reply address and this client's user.
            timeout: for everything, with repeats and reconnects, seconds.
            attempt_timeout: see `JobOptions`.

        Raises:
            LocalizationTimeout: no answer in time.
            PublishRefused: the broker refused the job.
            BrokerUnreachable: the connection was lost and not restored.
        """
        return await self._asker.ask(self._connection, job, timeout=timeout, attempt_timeout=attempt_timeout)

    async def publish(self, capture: Locatable, *, job_id: str | None = None, **options: Unpack[PublishOptions]) -> str:
        """Publish a capture, and return once the broker has it. Its outcome will be stored and published as an event.

        Waits up to `patience_s` for a full queue or a lost connection.

        Args:
            capture: to publish, at the model's sample rate; otherwise the job fails later.
            job_id: 1-128 of `[A-Za-z0-9._-]`; default: a new one.
            **options: see `PublishOptions`.

        Returns:
            The job id, to look up the outcome.

        Raises:
            CaptureError: the capture is not valid; nothing was sent.
            PublishRefused: the broker refuses the job.
            BrokerUnreachable: no connection.
            HeimdallError: the store for large bodies does not accept this one.
        """
        job = await self.prepared(capture, job_id, options)
        await self.sender(patience_s=options.get("patience_s", DEFAULT_PATIENCE_S)).send(job)
        return job.job_id

    async def publish_many(
        self,
        captures: Iterable[Locatable] | AsyncIterable[Locatable],
        *,
        outstanding: int = DEFAULT_OUTSTANDING,
        confirmed: Callable[[str], None] | None = None,
        **options: Unpack[PublishOptions],
    ) -> list[str]:
        """Publish many captures, each as a job, with several unconfirmed jobs at a time.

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
        sender = self.sender(outstanding=outstanding, patience_s=options.get("patience_s", DEFAULT_PATIENCE_S))
        tell = confirmed or (lambda _: None)
        job_ids = []
        try:
            async for capture in _each(captures):
                job = await self.prepared(capture, None, options)
                await sender.submit(job, partial(tell, job.job_id))
                job_ids.append(job.job_id)
            await sender.drain()
        finally:
            await sender.close()
        return job_ids

    @property
    def user(self) -> str | None:
        """The user that jobs state as their publisher; None if only the broker knows it."""
        return self._connection.user

    def sender(self, *, outstanding: int = DEFAULT_OUTSTANDING, patience_s: float = DEFAULT_PATIENCE_S) -> Sender:
        """Create a sender that uses this client's connection."""
        return Sender(self._connection, outstanding=outstanding, patience_s=patience_s)

    async def _ask(self, capture: Capture | Arrivals, timeout: float, options: JobOptions) -> JobResult:
        expires = options.get("expire", True) and math.isfinite(timeout)
        deadline_ms = int((time.time() + timeout) * 1000) if expires else None
        job = self._message(capture, options, job_id=options.get("job_id"), deadline_ms=deadline_ms)
        reply = await self.ask(job, timeout=timeout, attempt_timeout=options.get("attempt_timeout"))
        if "within" in job.headers and (noted := noting_unused_within(reply)) is not reply:
            reply = noted
            if "within" not in self._warned_of:  # `publish` shows no answers.
                self._warned_of.add("within")
                logger.warning("%s", WITHIN_UNKNOWN)
        answer = read_reply(job.job_id, reply.content_type, reply.body, batch=_is_batch(capture))
        if unused := [name for name in unused_statements(capture, answer) if name not in self._warned_of]:
            self._warned_of.update(unused)
            logger.warning(
                "the worker ignored the transmitter's %s: it is older than 0.3.0, or its model has no use for that",
                " and ".join(unused),
            )
        return answer

    async def prepared(self, capture: Locatable, job_id: str | None, options: PublishOptions) -> JobMessage:
        """Make a job without a reply address. Stores the body first if it is too large for a message."""
        check_options(options, PublishOptions.__annotations__)
        one = await _prepared(capture)
        store, capture = options.get("store"), job_of(one)
        job = self._message(
            capture,
            options | {"within": within_of(options.get("within"), one)},
            job_id=job_id,
            deadline_ms=options.get("deadline_ms"),
            reply_to=None,
            max_body_bytes=MAX_BODY_BYTES if store is None else sys.maxsize,
        )
        if store is None or isinstance(capture, Arrivals) or len(job.body) <= store.above_bytes:
            return job
        return with_claim(job, await store.deposit(job.body))

    def _message(self, capture: Capture | Arrivals, options: Mapping[str, Any], **more: Any) -> JobMessage:
        common = {name: options[name] for name in CommonOptions.__annotations__ if name in options}
        return make_job(capture, user_id=self._connection.user, **common, **more)


async def _prepared(given: Locatable) -> Transmission:
    """Steadying samples takes long, so it leaves the event loop."""
    one = transmission_of(given)
    has_clocks = isinstance(one.job, Capture) and any(map(clock_of, one.job.receivers))
    return await asyncio.to_thread(prepared, one) if has_clocks else one


async def _each(
    captures: Iterable[Locatable] | AsyncIterable[Locatable],
) -> AsyncIterable[Locatable]:
    if isinstance(captures, AsyncIterable):
        async for capture in captures:
            yield capture
        return
    for capture in captures:
        yield capture


def _resampled(capture: Capture, rate: float) -> Capture:
    """The capture at another rate, and no larger than it was or than workers accept by default."""
    size = capture.length * capture.num_channels * sample_bytes(capture.datatype)
    whole = capture.resampled(rate)
    fitted = fit(whole, max(JOB_BYTES, size))
    if fitted.length < whole.length:
        logger.info("at that rate, only the first %.3g s of %.3g s fit into a job", fitted.duration_s, whole.duration_s)
    return fitted


def _is_batch(capture: object) -> bool:
    return isinstance(capture, Capture) and bool(capture.windows)


def _wanted_rate(error: LocalizationError, *, resample: bool) -> float | None:
    if not resample or error.code is not ErrorCode.SAMPLE_RATE_MISMATCH:
        return None
    return model_rate(error.problem)
