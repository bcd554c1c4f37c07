"""Options of jobs."""

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final, Protocol, TypedDict, Unpack

from heimdall.capture import Capture
from heimdall.claim_store import ClaimStore
from heimdall.wire.geo import Point
from heimdall.wire.job import Arrivals
from heimdall.wire.result import JobResult
from heimdall.wire.transmitter import Within

DEFAULT_TIMEOUT_S: Final = 10.0
DEFAULT_PATIENCE_S: Final = 60.0
DEFAULT_OUTSTANDING: Final = 64

Place = Point | Sequence[float] | str
"""Latitude and longitude, as a pair or as the text `LAT,LON`; x and y if the receivers are in local metres."""
Circle = Within | float | Sequence[float] | str
"""A radius in metres around the receivers' middle; or a place and a radius, as three numbers or as for `--within`."""


class CommonOptions(TypedDict, total=False):
    """Options of every job.

    Attributes:
        session_id: groups the fixes of one source.
        confidence: the confidence levels of the ellipses, one or several in (0, 0.999]; default: 0.68 and 0.95.
        cache_enabled: whether cached model output may be used; default true.
        continue_on_error: for batch jobs: whether the others are located if one sample fails; default true.
        compact: whether to omit the features of `geojson`, which are two thirds of the answer's bytes; default false.
        truth: where the transmitter really is, for the workers' figures of accuracy. The answer does not depend on it.
            As text, it may state its uncertainty: `"45.044,7.672,sigma=50m"`.
        within: a soft prior on where the transmitter can be: a radius in metres around the receivers' middle, or
            latitude, longitude and radius. It affects only poorly constrained fixes.
    """

    session_id: str | None
    confidence: float | Sequence[float] | None
    cache_enabled: bool
    continue_on_error: bool
    compact: bool
    truth: Place | None
    within: Circle | None


class JobOptions(CommonOptions, total=False):
    """Options of a job that is answered. Pass them as keyword arguments.

    Attributes:
        job_id: 1 to 128 characters of `[A-Za-z0-9._-]`; default: that of a `Transmission`, or else a new one. The same
            id with the same capture returns the stored outcome.
        timeout: how long to wait for the answer, including retries and reconnects, seconds; default 10.
        attempt_timeout: time without a reply after which the job is published again, seconds; default: 0.6 of the
            timeout. Repeats are answered from the store, without a second inference.
        expire: whether the worker may skip the job after the timeout; default true.
        resample: whether to resample to the model's rate and send a new job if the worker answers
            `sample_rate_mismatch`; default false.
    """

    job_id: str | None
    timeout: float
    attempt_timeout: float | None
    expire: bool
    resample: bool


class Requester(Protocol):
    """Whatever locates jobs, such as a connected `HeimdallClient`."""

    async def request(self, capture: Capture | Arrivals, **options: Unpack[JobOptions]) -> JobResult:
        """Locate one job, or raise a `HeimdallError`."""


class PublishOptions(CommonOptions, total=False):
    """Options of a job that is only published. Pass them as keyword arguments.

    Attributes:
        deadline_ms: Unix time in milliseconds after which the job expires; default: none.
        patience_s: how long to retry if the broker refuses the job or is unreachable, seconds; default 60.
        store: where to put bodies that are too large for a message; default: refuse them.
    """

    deadline_ms: int | None
    patience_s: float
    store: ClaimStore | None


def check_options(given: Mapping[str, object], known: Mapping[str, object]) -> None:
    """Refuse unknown options, which would have no effect: Python does not check the names in a `TypedDict`.

    Args:
        known: the annotations of `JobOptions` or `PublishOptions`.

    Raises:
        TypeError: an option is unknown; the message lists the known ones.
    """
    for name in given.keys() - known.keys():
        raise TypeError(f"unknown option {name!r}; the options are {', '.join(known)}")


def places(limit: int) -> asyncio.Semaphore:
    """Create a semaphore for a number of concurrent jobs.

    Raises:
        ValueError: it is below 1, with which no job would ever start.
    """
    if limit < 1:
        raise ValueError(f"the number of concurrent jobs must be at least 1, not {limit}")
    return asyncio.Semaphore(limit)
