"""Cut a recording into its emissions, have them located, and merge their fixes into transmitters."""

import logging
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from itertools import count
from typing import TYPE_CHECKING, Final, NamedTuple

from heimdall.calibration.lapses import calibrated_channels
from heimdall.capture import Capture
from heimdall.errors import CaptureError, HeimdallError
from heimdall.journal import Journal
from heimdall.omissions import log_skipped
from heimdall.options import JobOptions
from heimdall.steps.complete import Outcome
from heimdall.steps.cut import batches_of
from heimdall.steps.locate import Backend, Progress, locate_batch
from heimdall.steps.prepare import job_of, named_error, prepared
from heimdall.transmission import Transmission
from heimdall.wire.time import NANOSECONDS, parse_datetime_ns

if TYPE_CHECKING:
    from heimdall.band.transmitters import LocatedTransmitter, Transmitters

logger = logging.getLogger(__name__)

_NAMED: Final = "transmitter"
"""Key of the journal, with each number that a transmitter has been given."""


class Searched(NamedTuple):
    """What a search has found: an outcome for each transmitter, and the error that ended it early, if any."""

    outcomes: list[Outcome]
    transmitters: "Transmitters"
    error: HeimdallError | None

    def summary(self) -> Sequence[str]:
        """Lines about what was found, and what was left out."""
        found = self.transmitters
        counted = {0: "no transmitter found", 1: "1 transmitter"}.get(len(found), f"{len(found)} transmitters")
        reasons = ", ".join(f"{number} {reason}" for reason, number in found.unlocated.items())
        return [*found.notes, f"{counted}; emissions that gave no fix: {reasons}" if reasons else counted]


class Search:
    """The search of one recording for every transmitter. The arguments are those of `EmissionJobs`.

    Raises:
        CaptureError: the recording or an option does not suit a search.
    """

    def __init__(self, recording: Transmission, options: JobOptions, min_snr_db: float | None) -> None:
        with _needing_the_extra():
            from heimdall.band.search import BandSearch  # noqa: PLC0415
        capture = job_of(recording)
        if not isinstance(capture, Capture):
            raise TypeError("all transmitters are searched in a recording; times of arrival have no band")
        capture, lapsed = calibrated_channels(capture)
        try:
            self._search = BandSearch(capture, options | {"job_id": recording.job_id}, min_snr_db)
        except CaptureError as error:
            raise named_error(recording, error) from None
        self._recording = replace(recording, job=self._search.steadied, ignored=(*recording.ignored, *lapsed))
        # An expired job would be stored as such, and fail a repeated search, whose ids are the same.
        self._options = options | {"compact": True, "expire": False, "resample": True}

    def run(
        self,
        backend: Backend,
        progress: Progress | None = None,
        prefix: str = "",
        recognise: "Callable[[Transmitters], list[LocatedTransmitter]]" = list,
    ) -> Searched:
        """Search to the end, or to the first error that is not one emission's own.

        `recognise` may rename the transmitters, and `prefix` begins each name.
        """
        error = self._locate(backend, progress or (lambda _: None))
        found, whole = self._search.transmitters(), prepared(self._recording)
        named = ((prefix + one.transmitter, one) for one in recognise(found))
        outcomes = [Outcome(replace(whole, name=name, source=name), one).complete() for name, one in named]
        found[:] = [one.result for one in outcomes]  # type: ignore[misc]  # Completing keeps their class.
        return Searched(outcomes, found, error)

    def _locate(self, backend: Backend, progress: Progress) -> HeimdallError | None:
        has_begun = False
        for emissions in self._search.batches():
            waiting = iter(emissions)
            jobs = [Transmission(one.emission.job_id, one.capture, job_id=one.emission.job_id) for one in emissions]
            # The very first goes alone: if no worker answers, one timeout tells so.
            for batch in batches_of(jobs) if has_begun else (*batches_of(jobs[:1]), *batches_of(jobs[1:])):
                has_begun = True
                outcomes = locate_batch(backend, batch, self._options)
                errors = [self._search.add(next(waiting), one.error or one.result) for one in outcomes]
                if error := next(filter(None, errors), None):
                    return error
            progress(self._search.searched)
        return None


class Monitor:
    """Searches one recording after another, and gives each transmitter a name that lasts.

    A restart with the same journal gives new names, and never one of the earlier runs.

    Raises:
        CaptureError: an option does not suit a search.
    """

    def __init__(self, options: JobOptions, min_snr_db: float | None, journal: Journal) -> None:
        with _needing_the_extra():
            from heimdall.band.jobs import check_search  # noqa: PLC0415
            from heimdall.band.roster import Roster  # noqa: PLC0415
        check_search(options, min_snr_db)
        self._options, self._min_snr_db, self._roster = options, min_snr_db, Roster(_names(journal))

    def search(self, recording: Transmission, backend: Backend) -> list[Outcome]:
        """The transmitters of the next recording, and the error that ended its search. A faulty one is skipped."""
        date = recording.job.capture_time if isinstance(recording.job, Capture) else None
        start_s = parse_datetime_ns(date) / NANOSECONDS if date else time.time()
        try:
            search = Search(recording, self._options, self._min_snr_db)
            searched = search.run(backend, recognise=lambda found: self._roster.recognised(found, start_s))
        except CaptureError as error:
            log_skipped(logger, "recordings", error)
            return []
        for outcome in searched.outcomes:
            outcome.transmission.begins_track = outcome.transmission.source in self._roster.returned
        for line in () if searched.error else searched.summary():
            logger.info("%s: %s", recording.name, line)
        outcomes = [*searched.outcomes, *([Outcome(recording, searched.error)] if searched.error else [])]
        if recording.receipt:
            recording.receipt.replace_one(len(outcomes))
        return outcomes


def _names(journal: Journal) -> Iterator[str]:
    for number in count(1):
        if not journal.holds(_NAMED, number):
            journal.add(_NAMED, number)
            yield f"t{number}"


@contextmanager
def _needing_the_extra() -> Iterator[None]:
    """Import the search where it begins: other commands need neither its time nor its packages."""
    try:
        yield
    except ModuleNotFoundError as error:
        raise CaptureError(f'--all needs {error.name}: in Heimdall\'s folder, run pip install ".[local]"') from None
