"""Locate transmissions, either in this process or on workers, with the same steps before and after."""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, closing, contextmanager
from dataclasses import dataclass
from itertools import groupby
from typing import TYPE_CHECKING, Final, Protocol, Unpack, cast

from pydantic import ValidationError

from heimdall.client.options import JobOptions, check_options, with_priority
from heimdall.client.steps.complete import CompletedTransmission, RawOutcome
from heimdall.client.steps.pipeline import Request, after_transport, before_transport, with_job_id
from heimdall.client.steps.prepare import Locatable, job_of
from heimdall.client.steps.queue import Messenger, QueueTransport
from heimdall.client.steps.resample import resampled, should_resample
from heimdall.client.steps.review import Review
from heimdall.client.transport.job_message import (
    check_job_id,
    check_priority,
    context_headers,
    new_job_id,
    truth_headers,
)
from heimdall.errors import CaptureError
from heimdall.infra.loop_thread import LoopThread
from heimdall.inputs.job.capture import Capture
from heimdall.inputs.job.transmission import Job, Transmission, frame_of_job
from heimdall.wire.job import JobHeaders
from heimdall.wire.result import JobResult
from heimdall.wire.validation import explain

if TYPE_CHECKING:
    from heimdall.client.in_process.file_model import FileModel
    from heimdall.inference.contract.document import ModelContract

Progress = Callable[[float], None]
"""A progress callback, which receives the fraction of the work that is done."""

_CONCURRENT_RECORDINGS: Final = 8
_CONCURRENT_ARRIVALS: Final = 64


class Backend(Protocol):
    """The interface for locating jobs, implemented by an in-process model and by a connection to workers."""

    def answers(self, requests: Sequence[Request], options: JobOptions, progress: Progress) -> Sequence[RawOutcome]:
        """Locate the requests, and return a result or an error for each, in order."""


def locate_batch(
    backend: Backend,
    batch: Sequence[Transmission],
    options: JobOptions,
    progress: Progress | None = None,
    review: Review | None = None,
) -> list[CompletedTransmission]:
    """Locate a batch of transmissions, including pre- and post-processing, and return their outcomes in order.

    To check the timestamps of successive batches together, pass the same `review` object to each call.

    Raises:
        CaptureError: an option is not valid.
    """
    return locate_requests(backend, prepare_batch(batch, options, review), options, progress, review)


def prepare_batch(
    batch: Sequence[Transmission], options: JobOptions, review: Review | None = None, *, ci16: bool = False
) -> list[Request]:
    """Check the options, and prepare a batch for `locate_requests`. See `before_transport`."""
    check_options(options, JobOptions.__annotations__)
    context_headers(options.get("context"))  # One error for the option, not one for each job.
    requests = before_transport(batch, options, review, ci16=ci16)
    if (truth := options.get("truth")) is not None:  # One error for the option, not one for each job.
        for frame in {frame_of_job(request.transmission.job) for request in requests if request.error is None}:
            truth_headers(truth, frame)
    return requests


def locate_requests(
    backend: Backend,
    requests: Sequence[Request],
    options: JobOptions,
    progress: Progress | None = None,
    review: Review | None = None,
) -> list[CompletedTransmission]:
    """Locate a prepared batch, and return its outcomes in order. Pass the options and review of `prepare_batch`."""
    valid = [request for request in requests if request.error is None]
    answers = backend.answers(valid, options, progress or (lambda _: None))
    return after_transport(requests, answers, review, options.get("report"))


@dataclass(frozen=True, slots=True)
class Here:
    """A backend that locates jobs with a model in this process."""

    model: FileModel

    @property
    def contract(self) -> ModelContract:
        """The model's contract."""
        return self.model.model.contract

    def answers(self, requests: Sequence[Request], options: JobOptions, progress: Progress) -> Sequence[RawOutcome]:
        """Locate the requests in batches. If resampling is allowed, retry those with the wrong sample rate."""
        headers = _headers(options)
        answers = self._answers(requests, headers, progress)
        for index, (request, answer) in enumerate(zip(requests, answers, strict=True)):
            if should_resample(request, answer, options):
                retry = resampled(request, answer, for_workers=False)
                answers[index] = self._answers([retry], headers, progress)[0]
        return answers

    def _answers(self, requests: Sequence[Request], headers: JobHeaders, progress: Progress) -> list[RawOutcome]:
        answers: list[RawOutcome] = []
        for within, alike in groupby(requests, lambda request: request.within):
            jobs = [(job_of(request.transmission), _job_id(request.transmission)) for request in alike]
            answers += self.model.answer(jobs, headers.model_copy(update={"within": within}), progress)
        return answers

    def result(self, given: Locatable, options: JobOptions, progress: Progress | None = None) -> JobResult:
        """Locate a single job, or raise its error."""
        (outcome,) = locate_batch(self, [with_job_id(given, options.get("job_id"))], options, progress)
        return cast(JobResult, outcome.result)

    async def request(self, capture: Job, **options: Unpack[JobOptions]) -> JobResult:
        """Locate a job in this process, as a drop-in for `HeimdallClient.request`. The call blocks the event loop."""
        await asyncio.sleep(0)  # Ctrl-C cancels a command only where it waits.
        return self.result(capture, options)


@dataclass(frozen=True, slots=True)
class Workers:
    """A backend that sends jobs to workers.

    The connection runs in a background thread, so its heartbeats continue while the caller waits for input.
    """

    transport: QueueTransport
    loop: LoopThread

    @classmethod
    @contextmanager
    def connected(cls, connecting: AbstractAsyncContextManager[Messenger]) -> Iterator[Workers]:
        """Yield a backend that stays connected for the duration of the `with` block."""
        with closing(LoopThread()) as loop:
            yield cls(QueueTransport(loop.enter(connecting)), loop)

    def answers(self, requests: Sequence[Request], options: JobOptions, progress: Progress) -> Sequence[RawOutcome]:
        """Send the requests concurrently, and return a result or an error for each, in order."""
        return self.loop.run(self._answers(requests, options, progress))

    async def _answers(self, requests: Sequence[Request], options: JobOptions, progress: Progress) -> list[RawOutcome]:
        has_recordings = any(isinstance(request.transmission.job, Capture) for request in requests)
        slots = asyncio.Semaphore(_CONCURRENT_RECORDINGS if has_recordings else _CONCURRENT_ARRIVALS)
        options = with_priority(options, "urgent" if len(requests) == 1 else "normal")
        done = 0

        async def answer(request: Request) -> RawOutcome:
            nonlocal done
            async with slots:
                reply = await self.transport.answer(request, options)
            done += 1
            progress(done / len(requests))
            return reply

        return await asyncio.gather(*map(answer, requests))


def _job_id(transmission: Transmission) -> str:
    return new_job_id() if transmission.job_id is None else check_job_id(transmission.job_id)


def _headers(options: JobOptions) -> JobHeaders:
    check_priority(options.get("priority"))  # It has no effect here, but a test should not pass with a wrong one.
    headers = {name: options.get(name) for name in ("session_id", "confidence", "continue_on_error")}
    headers["answer"] = "compact" if options.get("compact") else None
    headers |= context_headers(options.get("context"))
    try:
        return JobHeaders.model_validate({name: value for name, value in headers.items() if value is not None})
    except ValidationError as error:
        raise CaptureError(explain(error)) from None
