"""Have transmissions located, in this process or by workers. Either way, they are prepared and completed."""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import groupby
from threading import Thread
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar, Unpack, cast

from pydantic import ValidationError

from heimdall.amqp.job_message import check_job_id, new_job_id, truth_header
from heimdall.capture import Capture
from heimdall.errors import CaptureError, HeimdallError, LocalizationError
from heimdall.options import JobOptions, Requester, check_options
from heimdall.steps.complete import Answer, Outcome
from heimdall.steps.prepare import job_of, prepared, within_of
from heimdall.steps.review import Review
from heimdall.tasks import cancel_all
from heimdall.transmission import Job, Transmission, frame_of_job
from heimdall.wire.job import Arrivals, JobHeaders
from heimdall.wire.problems import model_rate
from heimdall.wire.result import JobResult
from heimdall.wire.validation import explain

if TYPE_CHECKING:
    from heimdall.locating.file_model import FileModel

logger = logging.getLogger(__name__)

Progress = Callable[[float], None]
"""Called with the fraction of the work that is done."""
Value = TypeVar("Value")

_CONCURRENT_RECORDINGS: Final = 8
_CONCURRENT_ARRIVALS: Final = 64


class Backend(Protocol):
    """Where jobs are located."""

    def answers(self, batch: Sequence[Transmission], options: JobOptions, progress: Progress) -> Sequence[Answer]:
        """The answer to each prepared job."""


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
    ready = list(map(prepared, batch))
    ready = review.before(ready) if review else ready
    valid = [one for one in ready if not isinstance(one.job, HeimdallError)]
    if (truth := options.get("truth")) is not None:  # One error for the option, not one for each job.
        for frame in {frame_of_job(one.job) for one in valid}:
            truth_header(truth, frame)
    answers = iter(backend.answers(valid, options, progress or (lambda _: None)))
    done = [Outcome(one, one.job if isinstance(one.job, HeimdallError) else next(answers)).complete() for one in ready]
    return review.after(done) if review else done


@dataclass(frozen=True, slots=True)
class Here:
    """A model in this process."""

    model: "FileModel"

    def answers(self, batch: Sequence[Transmission], options: JobOptions, progress: Progress) -> Sequence[Answer]:
        """Locate the jobs together, as far as they have the same headers."""
        headers, within = _headers(options), options.get("within")
        answers: list[Answer] = []
        for own, alike in groupby(batch, partial(within_of, within)):
            answers += self._answers(list(alike), headers.model_copy(update={"within": own}), options, progress)
        return answers

    def _answers(
        self, batch: Sequence[Transmission], headers: JobHeaders, options: JobOptions, progress: Progress
    ) -> Sequence[Answer]:
        jobs = [(job_of(one), new_job_id() if one.job_id is None else check_job_id(one.job_id)) for one in batch]
        answers = self.model.answer(jobs, headers, progress)
        for index, ((job, job_id), answer) in enumerate(zip(jobs, answers, strict=True)):
            if isinstance(job, Capture) and options.get("resample") and (rate := _wanted_rate(answer)):
                logger.info("the model takes %.12g S/s, not %.12g: resampled", rate, job.sample_rate)
                (answers[index],) = self.model.answer([(job.resampled(rate), job_id)], headers, progress)
        return answers

    async def request(self, capture: Job, **options: Unpack[JobOptions]) -> JobResult:
        """Stand in for a client, in a program that has nothing else to do meanwhile."""
        await asyncio.sleep(0)  # Ctrl-C cancels a command only where it waits.
        (outcome,) = locate_batch(self, [Transmission("", capture, job_id=options.get("job_id"))], options)
        return cast(JobResult, outcome.result)


@dataclass(frozen=True, slots=True)
class Workers:
    """A connection to workers. It lives in a thread, and so keeps its heartbeat while the caller waits for input."""

    requester: Requester
    loop: asyncio.AbstractEventLoop

    @classmethod
    @contextmanager
    def connected(cls, connecting: AbstractAsyncContextManager[Requester]) -> Iterator["Workers"]:
        """Keep a connection open while the block runs."""
        loop, stack = asyncio.new_event_loop(), AsyncExitStack()
        thread = Thread(target=loop.run_forever, daemon=True)
        thread.start()
        try:
            yield cls(_wait(stack.enter_async_context(connecting), loop), loop)
        finally:
            _wait(_close(stack), loop)
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
            loop.close()

    def answers(self, batch: Sequence[Transmission], options: JobOptions, progress: Progress) -> Sequence[Answer]:
        """Send the jobs, several at a time."""
        return _wait(self._answers(batch, options, progress), self.loop)

    async def _answers(self, batch: Sequence[Transmission], options: JobOptions, progress: Progress) -> list[Answer]:
        places = {True: asyncio.Semaphore(_CONCURRENT_ARRIVALS), False: asyncio.Semaphore(_CONCURRENT_RECORDINGS)}
        done = 0

        async def answer(one: Transmission) -> Answer:
            nonlocal done
            async with places[isinstance(one.job, Arrivals)]:
                # Resampled in memory, a recording that fills a message would outgrow it.
                found = await self._ask(job_of(one), one, options | {"resample": one.reread is None})
                if one.reread and isinstance(one.job, Capture) and (rate := _wanted_rate(found)):
                    own = one.job.sample_rate
                    logger.info("%s: the model takes %.12g S/s, not %.12g: sent again", one.name, rate, own)
                    again = prepared(one.reread(rate), ci16=one.job.datatype == "ci16_le")
                    found = await self._ask(job_of(again), again, options)
            done += 1
            progress(done / len(batch))
            return found

        return await asyncio.gather(*map(answer, batch))

    async def _ask(self, job: Job, one: Transmission, options: JobOptions) -> Answer:
        within = within_of(options.get("within"), one)  # Its error is the option's, not this job's.
        try:
            return await self.requester.request(job, **options | {"job_id": one.job_id, "within": within})
        except HeimdallError as error:
            return error


def _wait(coroutine: Coroutine[Any, Any, Value], loop: asyncio.AbstractEventLoop) -> Value:
    return asyncio.run_coroutine_threadsafe(coroutine, loop).result()


async def _close(stack: AsyncExitStack) -> None:
    """After Ctrl-C, jobs or the connecting may still be under way."""
    await stack.aclose()
    await cancel_all(asyncio.all_tasks() - {asyncio.current_task()})


def _wanted_rate(answer: Answer) -> float | None:
    return model_rate(answer.problem) if isinstance(answer, LocalizationError) else None


def _headers(options: JobOptions) -> JobHeaders:
    given = {name: options.get(name) for name in ("session_id", "confidence", "continue_on_error")}
    given["answer"] = "compact" if options.get("compact") else None
    try:
        return JobHeaders.model_validate({name: value for name, value in given.items() if value is not None})
    except ValidationError as error:
        raise CaptureError(explain(error)) from None
