"""Coordinate a search for all transmitters: produce jobs, collect their outcomes, and merge the fixes."""

import math
from collections import Counter
from collections.abc import Iterator
from typing import Final

from heimdall.client.band.jobs import EmissionJob, EmissionJobs
from heimdall.client.band.merge import Sighting, merge
from heimdall.client.band.transmitters import Transmitters, describe
from heimdall.client.options import JobOptions
from heimdall.errors import HeimdallError, LocalizationError
from heimdall.inputs.job.capture import Capture
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from heimdall.wire.problems import QUIET_CHANNEL, ErrorCode
from heimdall.wire.result import LocalizationResult

_PARTS, _PART_SAMPLES = 4, 512
"""Number of parts into which a mixed emission is split, and the minimum number of samples per part.

An emission is mixed if it seems to contain two transmitters. Its parts are then located separately.
"""
_COHERENCE_STEP: Final = 0.001
"""Resolution to which coherence is rounded in results."""
_NOT_LOCATABLE: Final = (*QUIET_CHANNEL, ErrorCode.TOO_FEW_SAMPLES, ErrorCode.INFERENCE_FAILED)
"""Errors that affect only a single emission. Any other error would recur for every emission."""


class BandSearch:
    """Produces the jobs for a recording's emissions, and merges their outcomes. The caller runs the jobs.

    See `EmissionJobs` for the arguments and the attribute `steadied`.
    """

    def __init__(self, capture: Capture, options: JobOptions, min_snr_db: float | None = None) -> None:
        self._jobs = EmissionJobs(capture, options, min_snr_db)
        self.steadied, self._compact = self._jobs.steadied, bool(options.get("compact"))
        self._sightings: dict[str, Sighting] = {}
        self._unlocated: Counter[str] = Counter()
        self._mixed: list[EmissionJob] = []
        self._whole_of: dict[str, str] = {}
        """Maps the job id of each part of a split emission to the id of the original job."""
        self._clean_parts: Counter[str] = Counter()

    @property
    def searched(self) -> float:
        """The fraction of the recording for which jobs have been produced."""
        return self._jobs.searched

    def batches(self) -> Iterator[list[EmissionJob]]:
        """Yield batches of jobs in chronological order.

        Pass each job's result or error to `add` before requesting the next batch.
        """
        for jobs in self._jobs.pieces():
            yield jobs
            mixed, self._mixed = self._mixed, []
            yield [part for job in mixed for part in self._parts_of(job)]

    def add(self, job: EmissionJob, outcome: object) -> HeimdallError | None:
        """Record a job's result or error.

        If the error would also affect every other emission in the recording, return it. The caller should then stop the
        search.
        """
        if isinstance(outcome, LocalizationResult):
            self._add_fix(job, outcome)
        elif isinstance(outcome, LocalizationError) and (reason := outcome.reason or outcome.code) in _NOT_LOCATABLE:
            self._unlocated[str(reason)] += job.seen and job.emission.job_id not in self._whole_of
        else:
            assert isinstance(outcome, HeimdallError), "an emission is no batch job"
            return outcome
        return None

    def transmitters(self) -> Transmitters:
        """Merge the fixes collected so far, and return the transmitters found."""
        found = describe(merge(list(self._sightings.values())), self.steadied, compact=self._compact)
        return Transmitters(found, dict(+self._unlocated), self._jobs.notes)

    def _add_fix(self, job: EmissionJob, fix: LocalizationResult) -> None:
        """Record an emission's fix.

        An emission that contains two transmitters is queued to be retried in parts, as they may overlap only briefly.
        """
        emission = job.emission if job.seen else job.emission.model_copy(update={"snr_db": _coherent_snr_db(fix)})
        flags = [*fix.flags, "clipped"] if job.clipped else fix.flags
        sighting = Sighting.of(emission, job.levels, fix.model_copy(update={"flags": list(dict.fromkeys(flags))}))
        whole = self._whole_of.get(emission.job_id)
        if emission.snr_db < self._jobs.min_snr_db or (whole is not None and sighting.mixed):
            return
        self._sightings[emission.job_id] = sighting
        if sighting.mixed and job.capture.length >= _PARTS * _PART_SAMPLES:
            self._mixed.append(job)
        if whole is not None:
            self._clean_parts[whole] += 1
            if 2 * self._clean_parts[whole] == _PARTS:  # One part alone may have hidden the fault by chance.
                del self._sightings[whole]

    def _parts_of(self, job: EmissionJob) -> Iterator[EmissionJob]:
        length, whole = job.capture.length, job.emission
        for index in range(_PARTS):
            capture = job.capture.part(length * index // _PARTS, length * (index + 1) // _PARTS)
            duration_s = round(whole.duration_s / _PARTS, 6)
            span = {"start_s": round(whole.start_s + index * duration_s, 6), "duration_s": duration_s}
            emission = whole.model_copy(update={"job_id": f"{whole.job_id}.{index + 1}", **span})
            self._whole_of[emission.job_id] = whole.job_id
            yield job._replace(emission=emission, capture=capture)


def _coherent_snr_db(fix: LocalizationResult) -> float:
    """Estimate the SNR in decibels from the third highest coherence among the receivers.

    Two receivers with the same SNR s have the coherence c = s / (1 + s), so s = c / (1 - c).
    """
    coherences = sorted((arrival.coherence or 0.0 for arrival in fix.arrivals), reverse=True)
    third_best = coherences[FEWEST_RECEIVERS - 1] if len(coherences) >= FEWEST_RECEIVERS else 0.0
    coherence = min(max(third_best, _COHERENCE_STEP), 1 - _COHERENCE_STEP)
    return round(10 * math.log10(coherence / (1 - coherence)), 1)
