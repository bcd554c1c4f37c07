"""Read the true positions that a job states. Pure."""

from collections.abc import Sequence
from typing import Final

import orjson
from pydantic import TypeAdapter

from heimdall.wire.geo import Point
from heimdall.wire.job import JSON_CONTENT_TYPE, NO_TRUTH
from heimdall.wire.labels import TRUTH, TRUTH_SIGMA, TRUTH_SIGMA_HEADER, Annotation
from heimdall.wire.sigmf import SampleRange
from worker.batch.admission import AdmittedJob
from worker.jobs.delivery import Delivery

Truths = Sequence[Annotation]
"""One for each sample of a job; empty if it has no truth."""

_HEADER: Final[TypeAdapter[Point | None]] = TypeAdapter(Point | None)


def states_truth(delivery: Delivery) -> bool:
    """Whether a job seems to have a ground truth. It parses nothing, because it runs for every job."""
    if (header := delivery.message.headers.get("truth")) is not None:
        return header not in (NO_TRUTH, NO_TRUTH.encode())
    sigmf = delivery.sigmf or ""
    return TRUTH in sigmf if isinstance(sigmf, str) else TRUTH.encode() in sigmf


def truths_of(job: AdmittedJob) -> Truths:
    """The truths in the header `truth`, or else in the annotations.

    Raises:
        ValueError: a truth is not valid, or a sample has none or several.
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
    stated = [Annotation.model_validate(one) for one in annotations if one.get(TRUTH) is not None]
    return [_of_sample(stated, start, count) for start, count in recording.ranges] if stated else ()


def _of_sample(stated: Sequence[Annotation], start: int, count: int) -> Annotation:
    sample = SampleRange(sample_start=start, sample_count=count)
    found = {one.truth: one for one in stated if one.covers(sample)}
    if len(found) != 1:
        raise ValueError(f"the sample from {start} on has {len(found)} truths; it must have one")
    return found.popitem()[1]
