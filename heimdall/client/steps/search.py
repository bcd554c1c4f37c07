"""Find all emissions in a recording, locate each one, and merge the fixes into transmitters."""

import logging
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from itertools import count
from typing import TYPE_CHECKING, Final, NamedTuple

from heimdall.client.options import JobOptions, with_priority
from heimdall.client.steps.complete import CompletedTransmission, report_warnings
from heimdall.client.steps.cut import batches_of
from heimdall.client.steps.locate import Backend, Progress, locate_batch
from heimdall.client.steps.pool import NOT_FOR_IQ
from heimdall.client.steps.prepare import job_of, named_error, prepared
from heimdall.errors import CaptureError, HeimdallError, option
from heimdall.errors.message import Message
from heimdall.inputs.calibration.lapses import calibrated_channels
from heimdall.inputs.job.capture import Capture
from heimdall.inputs.job.omissions import InputReport
from heimdall.inputs.job.transmission import Transmission
from heimdall.inputs.watching.journal import Journal
from heimdall.wire.time import NANOSECONDS, parse_datetime_ns

if TYPE_CHECKING:
    from heimdall.client.band.transmitters import LocatedTransmitter, Transmitters

logger = logging.getLogger(__name__)

_NAMED: Final = "transmitter"
"""Key under which the progress journal records the numbers already used in transmitter names (t1, t2, …)."""


class Searched(NamedTuple):
    """The result of a search: an outcome for each transmitter, and the error that ended the search early, if any."""

    outcomes: list[CompletedTransmission]
    transmitters: Transmitters
    error: HeimdallError | None

    def summary(self) -> Sequence[str]:
        """Return summary lines about the transmitters found and the emissions that gave no fix."""
        transmitters = self.transmitters
        if not transmitters:
            counted = "no transmitter found"
        elif len(transmitters) == 1:
            counted = "1 transmitter"
        else:
            counted = f"{len(transmitters)} transmitters"
        reasons = ", ".join(f"{number} {reason}" for reason, number in transmitters.unlocated.items())
        return [*transmitters.messages, f"{counted}; emissions that gave no fix: {reasons}" if reasons else counted]


class Search:
    """Searches one recording for all transmitters. See `EmissionJobs` for the arguments.

    Raises:
        CaptureError: the recording or an option does not suit a search.
    """

    def __init__(self, recording: Transmission, options: JobOptions, min_snr_db: float | None) -> None:
        with _needing_the_extra():
            from heimdall.client.band.search import BandSearch  # noqa: PLC0415
        capture = job_of(recording)
        if not isinstance(capture, Capture):
            raise TypeError("locating all transmitters needs an IQ recording, not times of arrival")
        if options.get("stationary"):
            raise CaptureError(NOT_FOR_IQ)
        capture, lapsed = calibrated_channels(capture, options.get("report"))
        try:
            self._search = BandSearch(capture, options | {"job_id": recording.job_id}, min_snr_db)
        except CaptureError as error:
            raise named_error(recording, error) from None
        self._recording = replace(recording, job=self._search.steadied, ignored=(*recording.ignored, *lapsed))
        # An expired job would be stored as such, and fail a repeated search, whose ids are the same.
        self._options = with_priority(options, "normal") | {"compact": True, "expire": False, "resample": True}
        # It is normal that a receiver misses an emission, so only the merged fixes are reported.
        self._report = self._options.pop("report", None)

    def run(
        self,
        backend: Backend,
        progress: Progress | None = None,
        prefix: str = "",
        recognise: Callable[[Transmitters], list[LocatedTransmitter]] = list,
    ) -> Searched:
        """Search the whole recording. An error stops the search early unless it affects only a single emission.

        Args:
            prefix: text to put before each transmitter's name.
            recognise: may rename the transmitters, for example to match those of earlier recordings.
        """
        error = self._locate(backend, progress or (lambda _: None))
        transmitters, recording = self._search.transmitters(), prepared(self._recording, self._report)
        named = ((prefix + fix.transmitter, fix) for fix in recognise(transmitters))
        outcomes = [
            CompletedTransmission(replace(recording, name=name, source=name), fix).complete() for name, fix in named
        ]
        if self._report is not None:
            report_warnings(self._report, outcomes)
        transmitters[:] = [outcome.result for outcome in outcomes]  # type: ignore[misc]  # Completing keeps their class.
        return Searched(outcomes, transmitters, error)

    def _locate(self, backend: Backend, progress: Progress) -> HeimdallError | None:
        has_begun = False
        for emissions in self._search.batches():
            waiting = iter(emissions)
            jobs = [Transmission(job.emission.job_id, job.capture, job_id=job.emission.job_id) for job in emissions]
            # Send the very first job alone, so that it takes only one timeout to find that no worker is running.
            batches = batches_of(jobs) if has_begun else (*batches_of(jobs[:1]), *batches_of(jobs[1:]))
            for batch in batches:
                has_begun = True
                outcomes = locate_batch(backend, batch, self._options)
                errors = [self._search.add(next(waiting), outcome.error or outcome.result) for outcome in outcomes]
                if error := next(filter(None, errors), None):
                    return error
            progress(self._search.searched)
        return None


class Monitor:
    """Searches successive recordings, and keeps each transmitter's name from one recording to the next.

    After a restart with the same journal, transmitters get new names. Old names are never reused.

    Raises:
        CaptureError: an option does not suit a search.
    """

    def __init__(self, options: JobOptions, min_snr_db: float | None, journal: Journal) -> None:
        with _needing_the_extra():
            from heimdall.client.band.jobs import check_search  # noqa: PLC0415
            from heimdall.client.band.roster import Roster  # noqa: PLC0415
        check_search(options, min_snr_db)
        self._options, self._min_snr_db, self._roster = options, min_snr_db, Roster(_names(journal))
        self._report = options.get("report") or InputReport()

    def search(self, recording: Transmission, backend: Backend) -> list[CompletedTransmission]:
        """Search the next recording, and return an outcome for each transmitter found.

        If an error stopped the search, an additional outcome holds that error.

        An invalid recording is logged and skipped.
        """
        date = recording.job.capture_time if isinstance(recording.job, Capture) else None
        start_s = parse_datetime_ns(date) / NANOSECONDS if date else time.time()
        try:
            search = Search(recording, self._options, self._min_snr_db)
            searched = search.run(backend, recognise=lambda found: self._roster.recognised(found, start_s))
        except CaptureError as error:
            self._report.skip("recordings", error)
            return []
        for outcome in searched.outcomes:
            outcome.transmission.begins_track = outcome.transmission.source in self._roster.returned
        outcomes = list(searched.outcomes)
        if searched.error:
            outcomes.append(CompletedTransmission(recording, searched.error))
        else:
            for line in searched.summary():
                logger.info("%s: %s", recording.name, line)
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
    """Turn a failed import in the `with` block into an error that suggests installing the `local` extra.

    The search modules are imported lazily, so that other commands start faster and work without the extra.
    """
    try:
        yield
    except ModuleNotFoundError as error:
        raise CaptureError(
            Message(option.ALL, f' needs {error.name}: in Heimdall\'s folder, run pip install ".[local]"')
        ) from None
