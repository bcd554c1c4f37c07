"""Options of jobs."""

import asyncio
import math
from collections.abc import Mapping, Sequence
from typing import Any, Final, SupportsFloat, TypedDict

from heimdall.client.claim_store import ClaimStore
from heimdall.inputs.job.omissions import InputReport
from heimdall.numerics.pooling.sources import Pool
from heimdall.wire.geo import Point
from heimdall.wire.job import Priority
from heimdall.wire.transmitter import Within

DEFAULT_TIMEOUT_S: Final = 10.0
DEFAULT_PATIENCE_S: Final = 60.0
DEFAULT_OUTSTANDING: Final = 64

Place = Point | Sequence[float] | str
"""A position: a `Point`, a (latitude, longitude) pair or the text `LAT,LON`. Local coordinates use x and y."""
Circle = Within | float | Sequence[float] | str
"""A circular area in which the transmitter is expected.

Give a radius in metres around the receivers' centroid, (latitude, longitude, radius), or text as for `--within`.
"""


class CommonOptions(TypedDict, total=False):
    """Options that apply to every job.

    Attributes:
        session_id: a label that groups the fixes of one source.
        confidence: one or more confidence levels for the ellipses, each in (0, 0.999]. Default: 0.68 and 0.95.
        cache_enabled: whether cached model output may be used. Default: true.
        continue_on_error: whether a batch job continues after one of its windows fails. Default: true.
        compact: whether to omit the GeoJSON features, which make up two thirds of the reply. Default: false.
        truth: the transmitter's ground-truth position, for the workers' accuracy statistics. It does not affect the
            result. As text, it may include its uncertainty: `"45.044,7.672,sigma=50m"`.
        within: a soft prior on where the transmitter can be: a radius in metres around the receivers' centroid, or
            latitude, longitude and radius. It affects only poorly constrained fixes.
        context: your own fields, such as a task number, as a dict or as JSON text, of at most 1 KiB. They come back as
            `context` in the result, the error and the events.
        priority: `"urgent"` jobs overtake `"normal"` ones in the queue and in the workers. Default: urgent for a single
            call that waits for its result, and normal for `locate_many` and for publishing.
    """

    session_id: str | None
    confidence: float | Sequence[float] | None
    cache_enabled: bool
    continue_on_error: bool
    compact: bool
    truth: Place | None
    within: Circle | None
    context: Mapping[str, Any] | str | None
    priority: Priority | None


class JobOptions(CommonOptions, total=False):
    """Options for a job whose result you wait for. Pass them as keyword arguments.

    Attributes:
        job_id: 1 to 128 characters of `[A-Za-z0-9._-]`. Default: the `Transmission`'s id, or a new id. Sending the same
            capture with the same id again returns the stored outcome.
        timeout: seconds to wait for the reply, including retries and reconnections. Default: 10. None is no limit.
        attempt_timeout: seconds without a reply after which the job is republished. Default: 0.6 times `timeout`,
            unless many replies come too late, which shows that the workers are overloaded.
            Without a timeout, it starts at 60 and doubles. Duplicates are answered from the store, without a second
            inference.
        expire: whether the worker may skip the job once the timeout has passed. Default: true.
        resample: whether to resample to the model's rate and send a new job if the worker replies
            `sample_rate_mismatch`. Default: false.
        report: collects what is left out of the input, and what is assumed about it. Without one, that is logged.
        stationary: whether the transmitters stand still, so that each source's latest times of arrival are pooled.
            `True` pools within one call of `locate_many`. A `Pool` pools across calls, also of `locate`. Not for IQ.
    """

    job_id: str | None
    timeout: float | None
    attempt_timeout: float | None
    expire: bool
    resample: bool
    stationary: bool | Pool
    report: InputReport | None


class PublishOptions(CommonOptions, total=False):
    """Options for a job that is published without waiting for its result. Pass them as keyword arguments.

    Attributes:
        deadline_ms: Unix time in milliseconds after which the job expires. By default, it never does.
        patience_s: seconds to keep retrying if the broker rejects the job or is unreachable. Default: 60. None is no
            limit.
        store: where to put bodies that are too large for a message. By default, they are rejected.
        report: collects what is left out of the input, and what is assumed about it.
    """

    deadline_ms: int | None
    patience_s: float | None
    store: ClaimStore | None
    report: InputReport | None


def with_priority(options: JobOptions, default: Priority) -> JobOptions:
    """Return the options with a priority, unless the caller has chosen one."""
    return options if options.get("priority") is not None else options | {"priority": default}


def time_limit_s(name: str, given: float | None) -> float:
    """Return an option's time limit in seconds, which is infinite for None.

    Raises:
        TypeError: the value is not a number.
    """
    if given is None:
        return math.inf
    if not isinstance(given, SupportsFloat):
        raise TypeError(f"{name} must be a number of seconds, or None for no limit, not {given!r}")
    return given


def check_options(given: Mapping[str, object], known: Mapping[str, object]) -> None:
    """Reject unknown option names, since Python does not check the keys of a `TypedDict` at run time.

    Args:
        known: the annotations of `JobOptions` or `PublishOptions`.

    Raises:
        TypeError: an option is unknown; the message lists the known ones.
    """
    for name in given.keys() - known.keys():
        raise TypeError(f"unknown option {name!r}; the options are {', '.join(known)}")


def places(limit: int) -> asyncio.Semaphore:
    """Create a semaphore that allows `limit` concurrent jobs.

    Raises:
        ValueError: the limit is below 1, so that no job could ever start.
    """
    if limit < 1:
        raise ValueError(f"the number of concurrent jobs must be at least 1, not {limit}")
    return asyncio.Semaphore(limit)
