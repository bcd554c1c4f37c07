"""Have transmissions located, in this process or by workers. Either way, they are prepared and completed."""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, closing, contextmanager
from dataclasses import dataclass
from itertools import groupby
from typing import TYPE_CHECKING, Final, Protocol, Unpack, cast

from pydantic import ValidationError

from heimdall.amqp.job_message import check_job_id, new_job_id, truth_header
from heimdall.capture import Capture
from heimdall.errors import CaptureError
from heimdall.loop_thread import LoopThread
from heimdall.options import JobOptions, check_options
from heimdall.steps.complete import Answer, Outcome
from heimdall.steps.pipeline import Request, after_transport, before_transport, with_job_id
from heimdall.steps.prepare import Locatable, job_of
from heimdall.steps.queue import Messenger, QueueTransport
from heimdall.steps.resample import resampled, should_resample
from heimdall.steps.review import Review
from heimdall.transmission import Job, Transmission, frame_of_job
from heimdall.wire.job import JobHeaders
from heimdall.wire.result import JobResult
from heimdall.wire.validation import explain

if TYPE_CHECKING:
    from heimdall.locating.file_model import FileModel

Progress = Callable[[float], None]
"""Called with the fraction of the work that is done."""

_CONCURRENT_RECORDINGS: Final = 8
_CONCURRENT_ARRIVALS: Final = 64


class Backend(Protocol):
    """Where jobs are located."""

    def answers(self, requests: Sequence[Request], options: JobOptions, progress: Progress) -> Sequence[Answer]:
        """The answer to each request, in order."""


def locate_batch(
    backend: Backend,
    batch: Sequence[Transmission],
    options: JobOptions,
    progress: Progress | None = None,
    review: Review | None = None,
) -> list[Outcome]:
    """The outcome of each transmission, in order. With a `review`, stamps are judged together with those before.

    Raises:
        CaptureError: an option is not valid.
    """
    check_options(options, JobOptions.__annotations__)
    requests = before_transport(batch, options, review)
    valid = [request for request in requests if request.error is None]
    if (truth := options.get("truth")) is not None:  # One error for the option, not one for each job.
        for frame in {frame_of_job(request.transmission.job) for request in valid}:
            truth_header(truth, frame)
    return after_transport(requests, backend.answers(valid, options, progress or (lambda _: None)), review)


@dataclass(frozen=True, slots=True)
class Here:
    """A model in this process."""

    model: "FileModel"

    def answers(self, requests: Sequence[Request], options: JobOptions, progress: Progress) -> Sequence[Answer]:
        """Locate the jobs together, as far as they have the same headers."""
        headers = _headers(options)
        answers = self._answers(requests, headers, progress)
        for index, (request, answer) in enumerate(zip(requests, answers, strict=True)):
            if should_resample(request, answer, options):
                (answers[index],) = self._answers([resampled(request, answer, for_workers=False)], headers, progress)
        return answers

    def _answers(self, requests: Sequence[Request], headers: JobHeaders, progress: Progress) -> list[Answer]:
        answers: list[Answer] = []
        for within, alike in groupby(requests, lambda request: request.within):
            jobs = [(job_of(request.transmission), _job_id(request.transmission)) for request in alike]
            answers += self.model.answer(jobs, headers.model_copy(update={"within": within}), progress)
        return answers

    def result(self, given: Locatable, options: JobOptions, progress: Progress | None = None) -> JobResult:
        """Locate a single job, or raise its error."""
        (outcome,) = locate_batch(self, [with_job_id(given, options.get("job_id"))], options, progress)
        return cast(JobResult, outcome.result)

    async def request(self, capture: Job, **options: Unpack[JobOptions]) -> JobResult:
        """Stand in for a client, in a program that has nothing else to do meanwhile."""
        await asyncio.sleep(0)  # Ctrl-C cancels a command only where it waits.
        return self.result(capture, options)


@dataclass(frozen=True, slots=True)
class Workers:
    """A connection to workers. It lives in a thread, and so keeps its heartbeat while the caller waits for input."""

    transport: QueueTransport
    loop: LoopThread

    @classmethod
    @contextmanager
    def connected(cls, connecting: AbstractAsyncContextManager[Messenger]) -> Iterator["Workers"]:
        """Keep a connection open while the block runs."""
        with closing(LoopThread()) as loop:
            yield cls(QueueTransport(loop.enter(connecting)), loop)

    def answers(self, requests: Sequence[Request], options: JobOptions, progress: Progress) -> Sequence[Answer]:
        """Send the jobs, several at a time."""
        return self.loop.run(self._answers(requests, options, progress))

    async def _answers(self, requests: Sequence[Request], options: JobOptions, progress: Progress) -> list[Answer]:
        has_recordings = any(isinstance(request.transmission.job, Capture) for request in requests)
        slots = asyncio.Semaphore(_CONCURRENT_RECORDINGS if has_recordings else _CONCURRENT_ARRIVALS)
        done = 0

        async def answer(request: Request) -> Answer:
            nonlocal done
            async with slots:
                found = await self.transport.answer(request, options)
            done += 1
            progress(done / len(requests))
            return found

        return await asyncio.gather(*map(answer, requests))


def _job_id(transmission: Transmission) -> str:
    return new_job_id() if transmission.job_id is None else check_job_id(transmission.job_id)


def _headers(options: JobOptions) -> JobHeaders:
    given = {name: options.get(name) for name in ("session_id", "confidence", "continue_on_error")}
    given["answer"] = "compact" if options.get("compact") else None
    try:
        return JobHeaders.model_validate({name: value for name, value in given.items() if value is not None})
    except ValidationError as error:
        raise CaptureError(explain(error)) from None
