"""Replace each transmission's times of arrival with those pooled from its source's latest transmissions."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from pydantic import ValidationError

from heimdall.client.options import JobOptions
from heimdall.client.steps.review import as_faulty_row
from heimdall.errors import CaptureError
from heimdall.inputs.job.capture import Capture
from heimdall.inputs.job.omissions import InputReport
from heimdall.inputs.job.transmission import Transmission
from heimdall.numerics.pooling.sources import Pool, add_to
from heimdall.wire.job import Arrivals
from heimdall.wire.result import IgnoredReceiver
from heimdall.wire.validation import explain

NOT_FOR_IQ: Final = (
    "`stationary` applies only to times of arrival: omit it for IQ recordings, whose multipath error does not average "
    "out"
)
_NEEDS_POOL: Final = (
    "stationary=True works only with locate_many. To pool across separate calls, create one heimdall.Pool(), and pass "
    "it as `stationary` to each call"
)
_SURPLUS: Final = "the pooled transmissions have too many receivers: those with a good geometry were kept"
_UNNAMED: Final = (
    "transmissions without a source were assumed to come from one transmitter, and pooled: if there are several "
    "transmitters, name them in the column `source`"
)
_KEEPS_MOVING: Final = "{} keeps moving, so its transmissions are located one by one until it comes to rest"
_CROWDED: Final = "too many sources are active at once, so pooling has restarted for some of them"


def with_pool(options: JobOptions) -> JobOptions:
    """Return the options of a call for many jobs, with a pool of its own in place of `stationary=True`."""
    stationary = options.get("stationary")
    return options | {"stationary": Pool()} if stationary and not isinstance(stationary, Pool) else options


def pooled(batch: list[Transmission], options: Mapping[str, Any]) -> list[Transmission]:
    """Pool each transmission with its source's earlier ones, if the options ask for that. A recording gets an error.

    Raises:
        CaptureError: `stationary` is true, but there is no pool for it.
    """
    pool = options.get("stationary")
    if not pool:
        return batch
    if not isinstance(pool, Pool):
        raise CaptureError(NOT_FOR_IQ if any(isinstance(given.job, Capture) for given in batch) else _NEEDS_POOL)
    report = options.get("report") or InputReport()
    batch = [_pooled(transmission, pool, options, report) for transmission in batch]
    if pool.forgotten:
        report.warn("too_many_sources", _CROWDED)
    return batch


def _pooled(transmission: Transmission, pool: Pool, options: Mapping[str, Any], report: InputReport) -> Transmission:
    job = transmission.job
    if not isinstance(job, Arrivals):
        return replace(transmission, job=CaptureError(NOT_FOR_IQ)) if isinstance(job, Capture) else transmission
    source = transmission.source or job.session_id or options.get("session_id")
    try:
        result = add_to(pool, source, job, transmission.job_id or options.get("job_id"))
    except ValidationError as error:  # Absurd stamps can add up to more than a job can hold.
        return as_faulty_row(transmission, CaptureError(f"the pooled timestamps are not valid: {explain(error)}"))
    if source is None and result.has_moved:
        report.warn("source_unnamed", _UNNAMED)
    if result.keeps_moving:
        report.warn("source_keeps_moving", _KEEPS_MOVING.format(source or "the transmitter"))
    ignored = (*transmission.ignored, *(IgnoredReceiver(id=name, reason=_SURPLUS) for name in result.surplus))
    return replace(
        transmission,
        job=result.job,
        ignored=ignored,
        pooled=result.packets,
        has_moved=result.has_moved,
        unpooled=job if result.packets > 1 else None,
    )
