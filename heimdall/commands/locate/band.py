"""`heimdall locate --all`: every transmitter in the recordings."""

from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Final

from rich.console import Console

from heimdall.capture import Capture
from heimdall.commands.common.backend import Backend
from heimdall.commands.common.band_options import BandOptions
from heimdall.commands.common.messages import progress_bar
from heimdall.commands.locate.jobs import Job, Outcome
from heimdall.commands.locate.running import locate_batches
from heimdall.errors import CaptureError, HeimdallError
from heimdall.options import JobOptions

if TYPE_CHECKING:
    from heimdall.band.jobs import EmissionJob
    from heimdall.band.search import BandSearch
    from heimdall.band.transmitters import Transmitters

_BATCH_JOBS: Final = 64
"""Enough to keep workers busy, and few enough to end soon if they stop."""


def locate_transmitters(
    recordings: Sequence[Job], band: BandOptions, backend: Backend, options: JobOptions, messages: Console
) -> tuple[list[Outcome], list[str]]:
    """Search recordings one after another.

    Returns:
        An outcome for each transmitter, and one for each error that has ended a search; and a summary of each search.

    Raises:
        CaptureError: a recording or an option does not suit a search; nothing was sent.
    """
    searches = [_search_of(recording, band, options) for recording in recordings]
    outcomes, summaries = [], []
    for recording, search in zip(recordings, searches, strict=True):
        prefix = f"{recording.name}: " if len(recordings) > 1 else ""
        with progress_bar(messages, "searching", 1) as advance:
            error = _run(search, backend, options, advance)
        found = search.transmitters()
        for one in found:
            name = prefix + one.transmitter
            outcomes.append(Outcome(Job(name, recording.content, source=name, start_s=recording.start_s), one))
        if error is None:
            summaries += [prefix + line for line in (*found.notes, _summary(found))]
        else:
            outcomes.append(Outcome(recording, error))
    return outcomes, summaries


def _search_of(recording: Job, band: BandOptions, options: JobOptions) -> "BandSearch":
    try:
        from heimdall.band.search import BandSearch  # noqa: PLC0415 - other commands need neither its time nor the extra
    except ModuleNotFoundError as error:
        raise CaptureError(f'--all needs {error.name}: in Heimdall\'s folder, run pip install ".[local]"') from None
    assert isinstance(recording.content, Capture), "files give captures"
    try:
        return BandSearch(recording.content, options | {"job_id": recording.job_id}, band.min_snr_db, recording.ignored)
    except CaptureError as error:
        raise CaptureError(f"{recording.name}: {error}") from None


def _run(
    search: "BandSearch", backend: Backend, options: JobOptions, advance: Callable[[float], None]
) -> HeimdallError | None:
    """Have the jobs of a search located. It ends after the batch with the first error, which is returned."""
    waiting: dict[str | None, EmissionJob] = {}
    errors: list[HeimdallError] = []

    def batches() -> Iterator[list[Job]]:
        size = 1  # If no worker answers, one timeout tells so.
        for jobs in map(iter, search.batches()):
            while batch := list(islice(jobs, size)):
                waiting.update((job.emission.job_id, job) for job in batch)
                yield [Job(job.emission.job_id, job.capture, job.emission.job_id) for job in batch]
                if errors:
                    return
                size = _BATCH_JOBS

    def deliver(outcomes: list[Outcome]) -> None:
        for one in outcomes:
            job = waiting.pop(one.job.job_id, None)  # A broker that cannot be reached is no job's error.
            if (error := one.error if job is None else search.add(job, one.result)) is not None:
                errors.append(error)
        advance(search.searched)

    # An expired job would be stored as such, and fail a repeated search, whose ids are the same.
    locate_batches(backend, batches(), options | {"compact": True, "expire": False}, deliver, advance=lambda _: None)
    return errors[0] if errors else None


def _summary(found: "Transmitters") -> str:
    counted = {0: "no transmitter found", 1: "1 transmitter"}.get(len(found), f"{len(found)} transmitters")
    reasons = ", ".join(f"{count} {reason}" for reason, count in found.unlocated.items())
    return f"{counted}; emissions that gave no fix: {reasons}" if reasons else counted
