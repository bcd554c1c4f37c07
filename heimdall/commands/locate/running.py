"""Have the jobs of `heimdall locate` located, and pass on their outcomes in order."""

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from heimdall.commands.common.backend import Backend
from heimdall.commands.locate.jobs import Job, Outcome
from heimdall.commands.locate.recordings import RecordingFiles
from heimdall.errors import BrokerUnreachable, HeimdallError, LocalizationError
from heimdall.options import JobOptions, Requester
from heimdall.wire.problems import model_rate
from heimdall.wire.result import JobResult, LocalizationResult

logger = logging.getLogger(__name__)

_CONCURRENT_RECORDINGS: Final = 8
_CONCURRENT_ARRIVALS: Final = 64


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
    try:
        asyncio.run(_locate_all(backend, batches, options | {"resample": reread is None}, deliver, advance, reread))
    except BrokerUnreachable as error:
        deliver([Outcome(Job("", error), error)])


async def _locate_all(  # noqa: PLR0913, PLR0917
    backend: Backend,
    batches: Iterable[Sequence[Job]],
    options: JobOptions,
    deliver: Callable[[list[Outcome]], None],
    advance: Callable[[float], None],
    reread: RecordingFiles | None,
) -> None:
    places = asyncio.Semaphore(_CONCURRENT_ARRIVALS if reread is None else _CONCURRENT_RECORDINGS)
    done = 0
    at_rate: dict[float, list[Job]] = {}

    async def one(requester: Requester, index: int, job: Job) -> Outcome:
        nonlocal done
        async with places:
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

    async with backend.open(options["timeout"], lambda part: advance(done + part)) as requester:
        for jobs in batches:
            deliver(await asyncio.gather(*(one(requester, index, job) for index, job in enumerate(jobs))))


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
