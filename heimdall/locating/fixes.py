"""Convert the model's raw outputs for a batch to fixes with quality flags."""

from collections.abc import Sequence
from itertools import compress
from typing import Self

import numpy as np

from heimdall.jobs.recording import JobDataset
from heimdall.jobs.records import record
from heimdall.locating.frequency_range import with_frequency_checked
from heimdall.locating.quality import Assessment, assess
from heimdall.locating.signal_warnings import Row
from heimdall.model.model import Model
from heimdall.model.outputs import Estimate
from heimdall.model.receiver_rows import ReceiverRows
from heimdall.support.job_errors import InferenceFailed, JobError
from heimdall.wire.job import JobHeaders


@record
class JobIdentity:
    """The fields that identify a job in an error reply. `job_id` is None if the message has no valid id."""

    job_id: str | None
    session_id: str | None
    publisher: str | None
    input_digest: str


@record
class JobSpec:
    """A parsed job: its dataset, its identity and the options for its result."""

    job_id: str
    recording: JobDataset
    headers: JobHeaders
    input_digest: str
    publisher: str | None
    session_id: str | None
    capture_time: str | None
    confidences: Sequence[float]

    @classmethod
    def of(cls, job_id: str, recording: JobDataset, headers: JobHeaders, digest: str, publisher: str | None) -> Self:
        """Build a job's specification from its headers and its dataset.

        If both give a session id, the header's is used. If both give a capture time, the dataset's is used.
        """
        session_id, captured = (
            headers.session_id or recording.session_id,
            recording.capture_time or headers.capture_time,
        )
        if headers.within is not None:
            recording = recording._replace(within=headers.within)
        return cls(job_id, recording, headers, digest, publisher, session_id, captured, headers.confidences)

    @property
    def cache_enabled(self) -> bool:
        """Whether cached model outputs may be used. The JSON body's setting overrides the header's."""
        in_body = self.recording.cache_enabled
        return self.headers.cache_enabled if in_body is None else in_body

    @property
    def identity(self) -> JobIdentity:
        """The fields that identify this job in an error reply."""
        return JobIdentity(self.job_id, self.session_id, self.publisher, self.input_digest)


@record
class RawOutput:
    """The model's raw output for one item, from an ONNX run or from the cache."""

    rows: ReceiverRows
    row: Row
    clipped: bool
    cache_hit: bool = False


@record
class LocatedSample:
    """The fix for one successfully located recording or batch item.

    The `stale` flag, which marks old captures, is added later, when the result is written.
    """

    output: RawOutput
    estimate: Estimate
    flags: tuple[str, ...]
    assessment: Assessment


def read_fixes(model: Model, samples: Sequence[tuple[JobSpec, int, RawOutput]]) -> list[LocatedSample | JobError]:
    """Convert each item's raw model output to an assessed fix, or to the error that prevents one.

    Args:
        samples: for each item, its job, its number of IQ samples per receiver, and its output.
    """
    if not samples:
        return []
    outputs = {name: np.array([output.row[name] for _, _, output in samples]) for name in model.contract.outputs}
    estimates = model.read(outputs, [output.rows.origin for _, _, output in samples])
    places = [
        (0.0, 0.0) if fault else estimate[:2] for estimate, fault in zip(estimates.items, estimates.faults, strict=True)
    ]
    outside = model.admission.outside_area(*np.array(places).T).tolist()
    return [
        InferenceFailed(fault) if fault else _assessed(model, job, length, output, estimate, outside=is_outside)
        for (job, length, output), estimate, fault, is_outside in zip(
            samples, estimates.items, estimates.faults, outside, strict=True
        )
    ]


def _assessed(  # noqa: PLR0913
    model: Model, job: JobSpec, length: int, output: RawOutput, estimate: Estimate, *, outside: bool
) -> LocatedSample | JobError:
    try:
        assessment = assess(model, job.recording, length, output.rows, output.row, estimate, job.confidences)
    except JobError as error:
        return error.detach_traceback()
    if (range_hz := model.contract.frequency_range_hz) is not None:
        assessment = with_frequency_checked(assessment, range_hz, job.recording.center_frequency_hz)
    if assessment.estimate is not None and assessment.estimate is not estimate:
        estimate = assessment.estimate
        outside = bool(model.admission.outside_area(*np.array([estimate[:2]]).T)[0])
    flags = tuple(compress(("few_receivers", "outside_area", "clipped"), (output.rows.few, outside, output.clipped)))
    if assessment.flags:
        flags = tuple(dict.fromkeys((*flags, *assessment.flags)))
    return LocatedSample(output, estimate, flags, assessment)
