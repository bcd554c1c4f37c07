"""Read the ground-truth positions attached to a job."""

from collections.abc import Sequence
from typing import Final

import orjson
from pydantic import TypeAdapter

from heimdall.wire.geo import Point
from heimdall.wire.job import JSON_CONTENT_TYPE, NO_TRUTH
from heimdall.wire.labels import TRUTH, TRUTH_SIGMA, TRUTH_SIGMA_HEADER, Annotation
from heimdall.wire.sigmf import SampleRange
from worker.batch.job import Job
from worker.jobs.delivery import Delivery

Truths = Sequence[Annotation]
"""The true transmitter position for each batch item of a job. Empty if the job has no ground truth."""

_HEADER: Final[TypeAdapter[Point | None]] = TypeAdapter(Point | None)


def states_truth(delivery: Delivery) -> bool:
    """Return whether a job appears to carry ground truth. This runs for every job, so it avoids parsing."""
    if (header := delivery.message.headers.get("truth")) is not None:
        return header not in (NO_TRUTH, NO_TRUTH.encode())
    sigmf = delivery.sigmf or ""
    return TRUTH in sigmf if isinstance(sigmf, str) else TRUTH.encode() in sigmf


def truths_of(job: Job) -> Truths:
    """Return the ground truth of each batch item, from the job's `truth` header or else its SigMF annotations.

    Raises:
        ValueError: the ground truth is invalid, or a sample does not have exactly one true position.
    """
    delivery, recording = job.delivery, job.spec.recording
    if (header := delivery.message.headers.get("truth")) is not None:
        point = _HEADER.validate_json(header)
        sigma_m = delivery.message.headers.get(TRUTH_SIGMA_HEADER, 0.0)
        return (
            [Annotation.model_validate({TRUTH: point, TRUTH_SIGMA: sigma_m})] * len(recording.ranges) if point else ()
        )
    if delivery.content_type == JSON_CONTENT_TYPE:
        return ()
    annotations = orjson.loads(delivery.sigmf or "{}").get("annotations", ())
    truths = [Annotation.model_validate(entry) for entry in annotations if entry.get(TRUTH) is not None]
    return [_of_sample(truths, start, count) for start, count in recording.ranges] if truths else ()


def _of_sample(truths: Sequence[Annotation], start: int, count: int) -> Annotation:
    sample = SampleRange(sample_start=start, sample_count=count)
    by_position = {annotation.truth: annotation for annotation in truths if annotation.covers(sample)}
    if len(by_position) != 1:
        raise ValueError(
            f"the window that starts at sample {start} has {len(by_position)} ground-truth positions; it must have "
            "exactly one"
        )
    return by_position.popitem()[1]
