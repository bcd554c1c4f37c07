"""Build a job from the usable timestamps of one transmission."""

from collections.abc import Sequence
from statistics import median_low
from typing import Any, Final

from pydantic import ValidationError

from heimdall.errors import CaptureError
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS, well_placed
from heimdall.wire.job import Arrivals
from heimdall.wire.result import IgnoredReceiver
from heimdall.wire.sigmf import MAX_CHANNELS
from heimdall.wire.validation import explain

Reception = dict[str, Any]
"""The fields of an `Arrival` as a dict.

Validating a whole job from dicts is twice as fast as creating each `Arrival` separately.
"""

MOST_ROWS: Final = 256
"""Maximum number of timestamps per transmission. It allows for 64 receivers with four antennas each."""
APART_NS: Final = 10e6
"""Time difference above which two timestamps belong to different transmissions.

A signal travels 3,000 km in this time.
"""


def job_of(receptions: list[Reception], ignored: list[IgnoredReceiver], where: str, fields: dict[str, Any]) -> Arrivals:
    """Build the job for a transmission, keeping one timestamp per receiver.

    Args:
        receptions: the usable timestamps.
        ignored: the receptions excluded so far. Duplicates are appended to this list.
        where: the file and line, for messages.
        fields: the job's other fields.

    Raises:
        CaptureError: a value is not valid, or too few stamps remain of those that were given.
    """
    if len({reception["id"] for reception in receptions}) < len(receptions):
        receptions = _best_of_each(receptions, ignored, where)
    if len(receptions) > MAX_CHANNELS:
        receptions = _well_placed(receptions, ignored)
    if ignored and len(receptions) < FEWEST_RECEIVERS:
        raise CaptureError(ignored[0].reason)
    try:
        return Arrivals.model_validate({"receivers": receptions, **fields})
    except ValidationError as error:
        raise CaptureError(f"{where}: {explain(error)}") from None


def _well_placed(receptions: Sequence[Reception], ignored: list[IgnoredReceiver]) -> list[Reception]:
    """Keep as many receptions as a job can hold, with a good geometry."""
    true_ns = [reception["arrival_ns"] - int(reception.get("time_error_ns") or 0) for reception in receptions]
    kept = well_placed([reception["geolocation"] for reception in receptions], true_ns, MAX_CHANNELS)
    reason = f"a job takes {MAX_CHANNELS} receivers: those with a good geometry were kept"
    ignored += [IgnoredReceiver(id=entry["id"], reason=reason) for at, entry in enumerate(receptions) if at not in kept]
    return [receptions[index] for index in kept]


def _best_of_each(receptions: Sequence[Reception], ignored: list[IgnoredReceiver], where: str) -> list[Reception]:
    """Keep each receiver's most precise timestamp. Ties go to the earliest, since multipath arrives later."""
    by_receiver: dict[str, list[Reception]] = {}
    for reception in receptions:
        by_receiver.setdefault(reception["id"], []).append(reception)
    stamps = [[reception["arrival_ns"] for reception in candidates] for candidates in by_receiver.values()]
    if sum(max(times_ns) - min(times_ns) > APART_NS for times_ns in stamps) > 1:
        raise CaptureError(
            f"{where}: several receivers have more than one arrival, far apart: sort the rows by time, or give each "
            "transmission its own name"
        )
    middle_ns = median_low(reception["arrival_ns"] for reception in receptions)

    def rank(reception: Reception) -> tuple[bool, float, float]:
        return (
            abs(reception["arrival_ns"] - middle_ns) > APART_NS,
            reception.get("arrival_sigma_ns") or 0.0,
            reception["arrival_ns"],
        )

    ignored += [
        IgnoredReceiver(
            id=name, reason=f"{where}: receiver {name!r} has more than one time of arrival; only one is used"
        )
        for name, candidates in by_receiver.items()
        if len(candidates) > 1
    ]
    return [min(candidates, key=rank) for candidates in by_receiver.values()]
