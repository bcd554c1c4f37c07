"""Read the true positions that a job states. Pure."""

from collections.abc import Container, Sequence
from typing import Final

import orjson
from pydantic import TypeAdapter

from heimdall.wire.geo import Point
from heimdall.wire.job import JSON_CONTENT_TYPE
from heimdall.wire.labels import TRUTH, Annotation
from heimdall.wire.sigmf import SampleRange
from worker.batch.admission import AdmittedJob

Truths = Sequence[Annotation]
"""One for each sample of a job; empty if it has no truth."""

_HEADER: Final[TypeAdapter[Point | None]] = TypeAdapter(Point | None)


def truths_of(job: AdmittedJob, users: Container[str]) -> Truths:
    """The truths in the header `truth`, or else in the annotations; none unless the publisher is one of `users`.

    Raises:
        ValueError: a truth is not valid, or a sample has none or several.
    """
    delivery, recording = job.delivery, job.spec.recording
    if delivery.publisher is None or delivery.publisher not in users:
        return ()
    if (header := delivery.message.headers.get("truth")) is not None:
        point = _HEADER.validate_json(header)
        return [Annotation.model_validate({TRUTH: point})] * len(recording.ranges) if point else ()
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
