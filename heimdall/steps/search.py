"""Cut a recording into its emissions, have them located, and merge their fixes into transmitters."""

from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, NamedTuple

from heimdall.capture import Capture
from heimdall.errors import CaptureError, HeimdallError
from heimdall.options import JobOptions
from heimdall.steps.complete import Outcome
from heimdall.steps.cut import batches_of
from heimdall.steps.locate import Backend, Progress, locate_batch
from heimdall.steps.prepare import job_of, prepared
from heimdall.transmission import Transmission

if TYPE_CHECKING:
    from heimdall.band.transmitters import Transmitters


class Searched(NamedTuple):
    """What a search has found: an outcome for each transmitter, and the error that ended it early, if any."""

    outcomes: list[Outcome]
    transmitters: "Transmitters"
    error: HeimdallError | None

    def summary(self) -> Sequence[str]:
        """Lines about what was found, and what was left out."""
        found = self.transmitters
        counted = {0: "no transmitter found", 1: "1 transmitter"}.get(len(found), f"{len(found)} transmitters")
        reasons = ", ".join(f"{count} {reason}" for reason, count in found.unlocated.items())
        return [*found.notes, f"{counted}; emissions that gave no fix: {reasons}" if reasons else counted]


class Search:
    """The search of one recording for every transmitter. The arguments are those of `EmissionJobs`.

    Raises:
        CaptureError: the recording or an option does not suit a search.
    """

    def __init__(self, recording: Transmission, options: JobOptions, min_snr_db: float | None) -> None:
        if options.get("truth") is not None:
            raise CaptureError("truth is the place of one transmitter, so it does not apply to a search for all")
        try:
            from heimdall.band.search import BandSearch  # noqa: PLC0415 - others need neither its time nor the extra
        except ModuleNotFoundError as error:
            raise CaptureError(f'--all needs {error.name}: in Heimdall\'s folder, run pip install ".[local]"') from None
        capture = job_of(recording)
        if not isinstance(capture, Capture):
            raise TypeError("all transmitters are searched in a recording; times of arrival have no band")
        try:
            self._search = BandSearch(capture, options | {"job_id": recording.job_id}, min_snr_db)
        except CaptureError as error:
            job_of(replace(recording, job=error))
        self._recording = replace(recording, job=self._search.steadied)
        # An expired job would be stored as such, and fail a repeated search, whose ids are the same.
        self._options = options | {"compact": True, "expire": False, "resample": True}

    def run(self, backend: Backend, progress: Progress | None = None, prefix: str = "") -> Searched:
        """Search to the end, or to the first error that is not one emission's own. `prefix` begins each name."""
        error = self._locate(backend, progress or (lambda _: None))
        found, whole = self._search.transmitters(), prepared(self._recording)
        names = (prefix + one.transmitter for one in found)
        outcomes = [
            Outcome(replace(whole, name=name, source=name), one).complete()
            for name, one in zip(names, found, strict=True)
        ]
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
