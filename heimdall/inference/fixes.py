"""Convert the model's raw outputs for a batch to fixes with quality flags."""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import compress
from typing import Any, Self

import numpy as np

from heimdall.errors.jobs import InferenceFailed, JobError
from heimdall.inference.features.receiver_rows import ReceiverRows
from heimdall.inference.model.model import Model
from heimdall.inference.model.outputs import Estimate
from heimdall.inference.parsing.recording import JobDataset
from heimdall.inference.parsing.records import record
from heimdall.inference.quality.assessment import Assessment, assess
from heimdall.inference.quality.evidence import Row
from heimdall.inference.quality.widening import widen
from heimdall.wire.job import JobHeaders
from heimdall.wire.warnings import flags_of


@record
class JobIdentity:
    """The fields that identify a job in an error reply. `job_id` is None if the message has no valid id."""

    job_id: str | None
    session_id: str | None
    publisher: str | None
    input_digest: str
    context: dict[str, Any] | None = None


@dataclass(eq=False, slots=True)
class JobSpec:
    """A parsed job: its dataset, its identity and the options for its result.

    It equals only itself, because two jobs in a batch may have the same id.
    """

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
        return JobIdentity(self.job_id, self.session_id, self.publisher, self.input_digest, self.headers.context)


@record
class RawOutput:
    """The model's raw output for one item, from an ONNX run or from the cache."""

    rows: ReceiverRows
    row: Row
    clipped: bool
    cache_hit: bool = False


@record
class LocatedItem:
    """The fix for one successfully located recording or batch item.

    Attributes:
        estimate: the position with the covariance that is delivered. The assessment has it before any widening.
        flags: all but `stale`, which marks old captures, and is added when the result is written.
    """

    output: RawOutput
    estimate: Estimate
    flags: tuple[str, ...]
    assessment: Assessment


Results = Sequence[LocatedItem | JobError]
"""The fix or the error of each item of one job."""


def read_fixes(model: Model, items: Sequence[tuple[JobSpec, int, RawOutput]]) -> list[LocatedItem | JobError]:
    """Convert each item's raw model output to an assessed fix, or to the error that prevents one.

    Args:
        items: for each item, its job, its index in that job, and its output.
    """
    if not items:
        return []
    outputs = {name: np.array([output.row[name] for _, _, output in items]) for name in model.contract.outputs}
    estimates = model.read(outputs, [output.rows.origin for _, _, output in items])
    assessed = [
        InferenceFailed(fault) if fault else _assessed(model, *item, estimate)
        for item, estimate, fault in zip(items, estimates.items, estimates.faults, strict=True)
    ]
    valid = [
        (each, job.confidences[0])
        for each, (job, _, _) in zip(assessed, items, strict=True)
        if isinstance(each, Assessment)
    ]
    delivered = widen(valid)
    outside = model.admission.outside_area(*np.array([fix[:2] for fix in delivered]).reshape(-1, 2).T).tolist()
    placed = zip(delivered, outside, strict=True)
    return [
        _located(output, each, *next(placed)) if isinstance(each, Assessment) else each
        for each, (_, _, output) in zip(assessed, items, strict=True)
    ]


def _assessed(model: Model, job: JobSpec, index: int, output: RawOutput, estimate: Estimate) -> Assessment | JobError:
    try:
        return assess(model, job.recording, index, output.rows, output.row, estimate, job.confidences)
    except JobError as error:
        return error.detach_traceback()


def _located(output: RawOutput, assessment: Assessment, estimate: Estimate, is_outside: bool) -> LocatedItem:  # noqa: FBT001
    flags = tuple(compress(("few_receivers", "outside_area", "clipped"), (output.rows.few, is_outside, output.clipped)))
    if assessment.warnings:
        flags = tuple(dict.fromkeys((*flags, *flags_of(assessment.warnings))))
    return LocatedItem(output, estimate, flags, assessment)
