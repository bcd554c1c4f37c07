"""Have the jobs of `heimdall locate` located, and pass on their outcomes in order."""

import asyncio
import logging
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future
from threading import Thread
from typing import Final

from heimdall.amqp.job_message import new_job_id
from heimdall.capture import Capture
from heimdall.commands.common.backend import Backend
from heimdall.commands.locate.jobs import Job, Outcome
from heimdall.commands.locate.recordings import RecordingFiles
from heimdall.errors import BrokerUnreachable, HeimdallError, LocalizationError
from heimdall.locating.local import Locator
from heimdall.locating.members import Members, add_ignored, parse_members
from heimdall.options import JobOptions, Requester
from heimdall.wire.job import Arrivals
from heimdall.wire.problems import model_rate
from heimdall.wire.result import JobResult, LocalizationResult

logger = logging.getLogger(__name__)

_CONCURRENT_RECORDINGS: Final = 8
_CONCURRENT_ARRIVALS: Final = 64
_OMITTED: Final = {name: field.default for name, field in LocalizationResult.model_fields.items()}
"""Every key of a result, in its order. Workers omit empty members, but `--json` has always had them."""


def locate_batches(  # noqa: PLR0913
    backend: Backend,
    batches: Iterable[Sequence[Job]],
    options: JobOptions,
    deliver: Callable[[list[Outcome]], None],
    *,
    advance: Callable[[float], None],
    reread: RecordingFiles | None = None,
) -> None:
    """Locate batch after batch.

    Args:
        backend: where to locate.
        batches: may block until more jobs are there.
        options: of all jobs.
        deliver: called with the outcomes of each batch.
        advance: called with the number of jobs that are done.
        reread: the jobs' files, to read again if the model takes another rate; without it, jobs are resampled.
    """
    options = options | {"resample": reread is None}
    if backend.is_local:
        _locate_here(backend.locator(), batches, options, deliver, advance)
        return
    try:
        asyncio.run(_locate_all(backend, batches, options, deliver, advance, reread))
    except BrokerUnreachable as error:
        deliver([Outcome(Job("", error), error)])


def _locate_here(
    locator: Locator,
    batches: Iterable[Sequence[Job]],
    options: JobOptions,
    deliver: Callable[[list[Outcome]], None],
    advance: Callable[[float], None],
) -> None:
    done = 0

    def progress(fraction: float) -> None:
        advance(done + fraction * len(jobs))

    for jobs in batches:
        valid = [(one.content, one.job_id or new_job_id()) for one in jobs if not isinstance(one.content, Exception)]
        answers = iter(locator.answers(valid, progress=progress, **options))
        deliver([_outcome(job, job.content if isinstance(job.content, Exception) else next(answers)) for job in jobs])
        done += len(jobs)


def _outcome(job: Job, answer: Members | HeimdallError) -> Outcome:
    if isinstance(answer, HeimdallError):
        return Outcome(job, answer)
    if "predictions" in answer:
        return Outcome(job, parse_members(answer))
    add_ignored(answer, job.ignored)
    return Outcome(job, _OMITTED | answer)


async def _locate_all(  # noqa: PLR0913, PLR0917
    backend: Backend,
    batches: Iterable[Sequence[Job]],
    options: JobOptions,
    deliver: Callable[[list[Outcome]], None],
    advance: Callable[[float], None],
    reread: RecordingFiles | None,
) -> None:
    places = {Capture: asyncio.Semaphore(_CONCURRENT_RECORDINGS), Arrivals: asyncio.Semaphore(_CONCURRENT_ARRIVALS)}
    done = 0
    at_rate: dict[float, list[Job]] = {}

    async def one(requester: Requester, index: int, job: Job) -> Outcome:
        nonlocal done
        async with places[Capture if isinstance(job.content, Capture) else Arrivals]:
            result = await _locate(requester, job, options)
            if reread and isinstance(result, LocalizationError) and (rate := model_rate(result.problem)):
                own = getattr(job.content, "sample_rate", 0)
                logger.info("%s: the model takes %.12g S/s, not %.12g: sent again", job.name, rate, own)
                if rate not in at_rate:
                    at_rate[rate] = reread.at_rate(rate).read()
                result = await _locate(requester, at_rate[rate][index], options)
        done += 1
        advance(done)
        return Outcome(job, result)

    async with backend.open(options["timeout"]) as requester:
        waiting = iter(batches)
        while (jobs := await _next_in_thread(waiting)) is not None:
            deliver(await asyncio.gather(*(one(requester, index, job) for index, job in enumerate(jobs))))


async def _next_in_thread(batches: Iterator[Sequence[Job]]) -> Sequence[Job] | None:
    """Wait for a batch while the connection keeps its heartbeat. In a daemon, as Ctrl-C cannot end a blocked read."""
    future: Future[Sequence[Job] | None] = Future()

    def read() -> None:
        future.set_running_or_notify_cancel()
        try:
            future.set_result(next(batches, None))
        except Exception as error:
            future.set_exception(error)

    Thread(target=read, daemon=True).start()
    return await asyncio.wrap_future(future)


async def _locate(requester: Requester, job: Job, options: JobOptions) -> JobResult | HeimdallError:
    if isinstance(job.content, HeimdallError):
        return job.content
    try:
        result = await requester.request(job.content, **options | {"job_id": job.job_id})
    except HeimdallError as error:
        return error
    if job.ignored and isinstance(result, LocalizationResult):
        return result.model_copy(update={"receivers_ignored": [*result.receivers_ignored, *job.ignored]})
    return result
