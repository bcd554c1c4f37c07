"""One transmission as a job, made of those of its stamps that can be used."""

from collections.abc import Sequence
from statistics import median_low
from typing import Any, Final

from pydantic import ValidationError

from heimdall.errors import CaptureError
from heimdall.wire.job import Arrivals
from heimdall.wire.result import IgnoredReceiver
from heimdall.wire.validation import explain

Reception = dict[str, Any]
"""The fields of an `Arrival`. A job is validated in one call, which takes half as long as making each of its parts."""

FEWEST_STAMPS: Final = 3
"""Two coordinates and the time of transmission are unknown."""
MOST_ROWS: Final = 256
"""Timestamps of one transmission: four antennas for each receiver that a job may have."""
APART_NS: Final = 10e6
"""Stamps that differ by more are not of one transmission: in this time, a signal travels 3,000 km."""


def job_of(receptions: list[Reception], ignored: list[IgnoredReceiver], where: str, fields: dict[str, Any]) -> Arrivals:
    """The job of a transmission, with one stamp for each receiver.

    Args:
        receptions: the usable stamps.
        ignored: those that have been left out; further stamps of a receiver are added.
        where: file and line, for messages.
        fields: the job's other fields.

    Raises:
        CaptureError: a value is not valid, or too few stamps remain of those that were given.
    """
    if len({one["id"] for one in receptions}) < len(receptions):
        receptions = _best_of_each(receptions, ignored, where)
    if ignored and len(receptions) < FEWEST_STAMPS:
        raise CaptureError(ignored[0].reason)
    try:
        return Arrivals.model_validate({"receivers": receptions, **fields})
    except ValidationError as error:
        raise CaptureError(f"{where}: {explain(error)}") from None


def _best_of_each(receptions: Sequence[Reception], ignored: list[IgnoredReceiver], where: str) -> list[Reception]:
    """Of a receiver's stamps the most precise, and of equal ones the earliest, because echoes come later."""
    by_receiver: dict[str, list[Reception]] = {}
    for one in receptions:
        by_receiver.setdefault(one["id"], []).append(one)
    stamps = [[one["arrival_ns"] for one in own] for own in by_receiver.values()]
    if sum(max(own) - min(own) > APART_NS for own in stamps) > 1:
        raise CaptureError(
            f"{where}: several receivers have more than one arrival, far apart: put the rows into the order of time, "
            "or give each transmission its own name"
        )
    middle_ns = median_low(one["arrival_ns"] for one in receptions)

    def rank(one: Reception) -> tuple[bool, float, float]:
        return abs(one["arrival_ns"] - middle_ns) > APART_NS, one.get("arrival_sigma_ns") or 0.0, one["arrival_ns"]

    ignored += [
        IgnoredReceiver(id=name, reason=f"{where}: receiver {name!r} has more than one arrival; only one counts")
        for name, own in by_receiver.items()
        if own[1:]
    ]
    return [min(own, key=rank) for own in by_receiver.values()]
