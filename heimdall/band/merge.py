"""Merge the fixes of emissions by transmitter. Pure.

Emissions are one transmitter's if their fixes agree, and they share a channel, are parts of one signal, or are hops.
Unless derived, the numbers were chosen on the scenes of `examples.band`.
"""

import math
from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple, Self

import numpy as np
from numpy.typing import NDArray

from heimdall.band.emission import Emission, shared
from heimdall.geo.wgs84 import destination, wgs84_to_enu
from heimdall.wire.result import LocalizationResult

Array = NDArray[np.float64]

_GATE: Final = -2 * math.log(1e-4)
"""Squared Mahalanobis distance that two fixes of one place exceed once in 10,000 times."""
_LOOSE: Final = 4.0
"""Widens the gate for fixes whose ellipses cannot be trusted, to twice their size."""
_SAME: Final = 0.5
"""Bands or spans are the same if they share this much of the smaller."""
_SPLATTER_DB, _IMAGE_DB = 6.0, 15.0
"""By-products are at least so much weaker than their cause: beside it, or mirrored by a receiver's IQ imbalance."""
_SLACK_S: Final = 0.005
"""The clicks of keying lie a row or two outside their emission."""
_LONGEST_HOP_S: Final = 0.45
"""Rules for hopping allow 0.4 s on a channel (47 CFR 15.247)."""
_HOP_RATIO: Final = 1.6
"""Hops of one transmitter are equally long, within this factor."""
_MOST_INDEPENDENT: Final = 0.8
"""Largest share of a fix's variance that averaging may remove. The scatter cannot show a smaller common error."""
_PRIOR_FREEDOM: Final = 4
"""Degrees of freedom without scatter that are added, so that two or three fixes do not claim much by chance."""


class Estimate(NamedTuple):
    """A position, degrees, with its covariance (2, 2) towards east and north."""

    latitude: float
    longitude: float
    covariance_m2: Array

    def offset_m(self, other: "Estimate") -> Array:
        """East and north of another position."""
        return np.array(wgs84_to_enu(self.latitude, self.longitude, other.latitude, other.longitude))

    def distance(self, other: "Estimate") -> float:
        """Squared Mahalanobis distance of an independent estimate."""
        offset_m = self.offset_m(other)
        return float(offset_m @ np.linalg.solve(self.covariance_m2 + other.covariance_m2, offset_m))


@dataclass(frozen=True, slots=True, eq=False)
class Sighting:
    """A located emission.

    Attributes:
        doubtful: whether the receivers disagree about it.
        answer: its result as JSON, which takes a tenth of the memory.
    """

    emission: Emission
    estimate: Estimate
    doubtful: bool
    answer: str

    @classmethod
    def of(cls, emission: Emission, fix: LocalizationResult) -> Self:
        """Keep an emission with its fix."""
        estimate = Estimate(fix.position.latitude, fix.position.longitude, np.array(fix.covariance_m2))
        codes = {warning.code for warning in fix.warnings}
        # A fix without a faulty receiver is better than one that was too coarse to notice the fault.
        doubtful = "two_transmitters" in codes or ("inconsistent" in fix.flags and "receiver_left_out" not in codes)
        return cls(emission, estimate, doubtful, fix.model_dump_json())

    def fix(self) -> LocalizationResult:
        """Its result."""
        return LocalizationResult.model_validate_json(self.answer)


class Group:
    """The sightings of one transmitter. They must be added in the order of trust, the best first.

    Attributes:
        sightings: all, in that order.
        used: those that the position is made of: the undoubted ones, if there are any.
    """

    def __init__(self, best: Sighting) -> None:
        self.sightings: list[Sighting] = []
        self.used: list[Sighting] = []
        self._best = best
        self._in_time: list[Emission] = []
        self._bands_hz: set[tuple[float, float]] = set()
        # Sums over the fixes of W, W·x and x'·W·x: W is the inverse covariance, x the offset from the best fix.
        self._information, self._weighted_m, self._squares = np.zeros((2, 2)), np.zeros(2), 0.0
        self.estimate = best.estimate
        self.add(best)

    def add(self, sighting: Sighting) -> None:
        """Add a sighting, and update `estimate`."""
        self.sightings.append(sighting)
        self._in_time.insert(bisect_left(self._in_time, sighting.emission.start_s, key=_start_s), sighting.emission)
        self._bands_hz.add(sighting.emission.band_hz)
        if sighting.doubtful and not self._best.doubtful:
            return
        self.used.append(sighting)
        weight, offset_m = (
            np.linalg.inv(sighting.estimate.covariance_m2),
            self._best.estimate.offset_m(sighting.estimate),
        )
        self._information += weight
        self._weighted_m += weight @ offset_m
        self._squares += offset_m @ weight @ offset_m
        self.estimate = self._mean()

    def may_send(self, emission: Emission) -> bool:
        """Whether an emission suits this transmitter in time and frequency."""
        if any(shared(emission.band_hz, band_hz) > _SAME for band_hz in self._bands_hz):
            return True
        index = bisect_left(self._in_time, emission.start_s, key=_start_s)
        neighbours = self._in_time[max(index - 2, 0) : index + 2]
        simultaneous = [one for one in neighbours if shared(emission.span_s, one.span_s) > _SAME]
        if simultaneous:
            return any(_adjoin(emission, one) for one in simultaneous)
        return emission.duration_s < _LONGEST_HOP_S and any(
            1 / _HOP_RATIO < emission.duration_s / one.duration_s < _HOP_RATIO for one in neighbours
        )

    def _mean(self) -> Estimate:
        """The weighted mean.

        Errors of clocks and echoes are common to all fixes: they neither average out nor show as scatter. So the share
        of the variance that shows as scatter is averaged, and the rest remains that of the best fix.
        """
        best, averaged_m2 = self._best.estimate, np.linalg.inv(self._information)
        mean_m = averaged_m2 @ self._weighted_m
        scatter = max(self._squares - mean_m @ self._weighted_m, 0.0) / (2 * (len(self.used) - 1) + _PRIOR_FREEDOM)
        independent = min(scatter, _MOST_INDEPENDENT)
        covariance_m2 = max(scatter, 1.0) * (independent * averaged_m2 + (1 - independent) * best.covariance_m2)
        return Estimate(*destination(best.latitude, best.longitude, *mean_m), (covariance_m2 + covariance_m2.T) / 2)


def merge(sightings: Sequence[Sighting]) -> list[Group]:
    """Group sightings by transmitter. By-products of other emissions are dropped."""
    groups: list[Group] = []
    for sighting in sorted(_without_by_products(sightings), key=_distrust):
        distances = {
            group: group.estimate.distance(sighting.estimate) for group in groups if group.may_send(sighting.emission)
        }
        nearest = min(distances, key=distances.__getitem__, default=None)
        if nearest is not None and distances[nearest] < _GATE * (_LOOSE if sighting.doubtful else 1):
            nearest.add(sighting)
        else:
            groups.append(Group(sighting))
    return groups


def _distrust(sighting: Sighting) -> tuple[bool, float]:
    return sighting.doubtful, float(np.trace(sighting.estimate.covariance_m2))


def _without_by_products(sightings: Sequence[Sighting]) -> list[Sighting]:
    in_time = sorted(sightings, key=lambda one: one.emission.start_s)
    starts_s = [one.emission.start_s for one in in_time]
    by_products: set[Sighting] = set()
    longest_s = max((one.emission.duration_s for one in in_time), default=0.0)
    for cause in in_time:
        start_s, end_s = cause.emission.span_s
        near = in_time[bisect_left(starts_s, start_s - longest_s) : bisect_right(starts_s, end_s + _SLACK_S)]
        by_products.update(
            one
            for one in near
            if _may_cause(cause.emission, one.emission) and cause.estimate.distance(one.estimate) < _LOOSE * _GATE
        )
    return [one for one in in_time if one not in by_products]


def _may_cause(cause: Emission, other: Emission) -> bool:
    """Whether the other emission may be splatter or an image. Both have the true delays, and locate well."""
    weaker_db, (start_s, end_s) = cause.snr_db - other.snr_db, cause.span_s
    if weaker_db < _SPLATTER_DB or shared(other.span_s, (start_s - _SLACK_S, end_s + _SLACK_S)) < _SAME:
        return False
    mirrored_hz = -cause.band_hz[1], -cause.band_hz[0]
    return _adjoin(cause, other) or (weaker_db > _IMAGE_DB and shared(other.band_hz, mirrored_hz) > _SAME)


def _adjoin(one: Emission, other: Emission) -> bool:
    """Whether the gap between two bands is narrower than the wider of them."""
    (low, high), (other_low, other_high) = one.band_hz, other.band_hz
    return max(low, other_low) - min(high, other_high) < max(high - low, other_high - other_low)


def _start_s(emission: Emission) -> float:
    return emission.start_s
