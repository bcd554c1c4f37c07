"""Merge the fixes of emissions by transmitter. Pure.

Emissions are one transmitter's if their fixes agree, and they share a channel, are parts of one signal, or are hops.
Unless derived, the numbers were chosen on the scenes of `bench.accuracy.band`.
"""

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple, Self

import numpy as np
from numpy.typing import NDArray

from heimdall.band.detect import USUAL_IMAGE_DB
from heimdall.band.emission import SAME, Emission, share_of_hops, shared
from heimdall.band.ratios import ratio_change_db
from heimdall.band.spectrogram import Levels
from heimdall.geo.wgs84 import destination, wgs84_to_enu
from heimdall.wire.result import LocalizationResult

Array = NDArray[np.float64]

GATE: Final = -2 * math.log(1e-4)
"""Squared Mahalanobis distance that two fixes of one place exceed once in 10,000 times."""
_LOOSE: Final = 4.0
"""Widens the gate for fixes whose ellipses cannot be trusted, to twice their size."""
_TIGHT: Final = 0.5
"""Narrows the gate to once in 100 times, for fixes whose levels suggest different transmitters."""
NEAR_M: Final = 500.0
"""Echoes that are microseconds late scatter the parts of a wide signal this far, beyond their small ellipses."""
_UNLIKE_DB: Final = 4.0
"""Ratios of levels that differ by this suggest different transmitters."""
_STEADY_S, _STEADY_COUNT = 0.25, 3
"""The ratios of a group of such a length or number are no accident of fading."""
_SPLATTER_DB, _IMAGE_DB = 6.0, 15.0
"""By-products are at least so much weaker than their cause: beside it, or mirrored by a receiver's IQ imbalance."""
_USUAL_SPLATTER_DB: Final = 35.0
"""What is so much weaker, or a usual image, is suspect anywhere: a by-product of several causes lies at none."""
_SLACK_S: Final = 0.005
"""The clicks of keying lie a row or two outside their emission."""
_REGULAR: Final = 0.6
"""If more than this share of two groups' emissions are hops, that is evidence enough for the wider gate."""
_COMPARED: Final = 16
"""Emissions of one group that are compared with all of another, which bounds the time."""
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
        levels: each receiver's power in it (R,), in units of the noise.
        mixed: whether it seems to hold two transmitters.
        doubtful: whether it does, or the receivers disagree about it.
        answer: its result as JSON, which takes far less memory.
        overshadowed: whether far stronger emissions lie beside it, or opposite it across the centre frequency.
    """

    emission: Emission
    levels: Levels
    estimate: Estimate
    mixed: bool
    doubtful: bool
    answer: str
    overshadowed: bool = False

    @classmethod
    def of(cls, emission: Emission, levels: Levels, fix: LocalizationResult) -> Self:
        """Keep an emission with its fix."""
        estimate = Estimate(fix.position.latitude, fix.position.longitude, np.array(fix.covariance_m2))
        codes = {warning.code for warning in fix.warnings}
        mixed = not codes.isdisjoint({"two_transmitters", "fading_or_two_transmitters"})
        # A fix without a faulty receiver is better than one that was too coarse to notice the fault.
        doubtful = mixed or ("inconsistent" in fix.flags and "receiver_left_out" not in codes)
        return cls(emission, levels, estimate, mixed, doubtful, fix.model_dump_json())

    def is_like(self, other: "Sighting") -> bool:
        """Whether both have the same ratios between their levels. One transmitter has, unless its paths fade."""
        return bool(ratio_change_db(self.levels, other.levels) < _UNLIKE_DB)

    def fix(self) -> LocalizationResult:
        """Its result."""
        return LocalizationResult.model_validate_json(self.answer)


class Group:
    """The sightings of one transmitter. They must be added in the order of trust, the best first.

    Attributes:
        sightings: all, in that order.
        used: those that the position is made of: the undoubted ones, if there are any.
    """

    def __init__(self, sightings: Sequence[Sighting]) -> None:
        self.sightings: list[Sighting] = []
        self.used: list[Sighting] = []
        self.best, self.estimate = sightings[0], sightings[0].estimate
        self._bands_hz: set[tuple[float, float]] = set()
        # Sums over the fixes of W, W·x and x'·W·x: W is the inverse covariance, x the offset from the best fix.
        self._information, self._weighted_m, self._squares = np.zeros((2, 2)), np.zeros(2), 0.0
        self._weight_squares = 0.0
        for sighting in sightings:
            self.add(sighting)

    def add(self, sighting: Sighting) -> None:
        """Add a sighting, and update `estimate`."""
        self.sightings.append(sighting)
        self._bands_hz.add(sighting.emission.band_hz)
        if sighting.doubtful and not self.best.doubtful:
            return
        self.used.append(sighting)
        weight = np.linalg.inv(sighting.estimate.covariance_m2)
        offset_m = self.best.estimate.offset_m(sighting.estimate)
        self._information += weight
        self._weight_squares += float(np.trace(weight)) ** 2
        self._weighted_m += weight @ offset_m
        self._squares += float(offset_m @ weight @ offset_m)
        self.estimate = self._mean()

    def misfit(self, sighting: Sighting) -> float:
        """A sighting's distance over the greatest at which it is this transmitter's; infinite on another channel."""
        if not any(shared(sighting.emission.band_hz, band_hz) > SAME for band_hz in self._bands_hz):
            return math.inf
        like, unlike = (_LOOSE, 1.0) if sighting.doubtful else (1.0, _TIGHT)
        return self.estimate.distance(sighting.estimate) / (GATE * (like if sighting.is_like(self.best) else unlike))

    def misfit_of_group(self, other: "Group") -> float:
        """The same for another group, which may be a further part of the signal, or further hops."""
        misfit = self.estimate.distance(other.estimate) / GATE
        is_near = math.hypot(*self.estimate.offset_m(other.estimate)) < NEAR_M
        if misfit > _LOOSE and not is_near:
            return math.inf
        gate = _gate(self.sightings, other.sightings, is_near=is_near)
        return misfit / gate if gate else math.inf

    def _mean(self) -> Estimate:
        """The weighted mean.

        Errors of clocks and echoes are common to all fixes: they neither average out nor show as scatter. So the share
        of the variance that shows as scatter is averaged, and the rest remains that of a fix that weighs in the mean.
        """
        best, averaged_m2 = self.best.estimate, np.linalg.inv(self._information)
        mean_m = averaged_m2 @ self._weighted_m
        chi_square = max(self._squares - float(mean_m @ self._weighted_m), 0.0)
        scatter = chi_square / (2 * (len(self.used) - 1) + _PRIOR_FREEDOM)
        independent = min(scatter, _MOST_INDEPENDENT)
        weighing = float(np.trace(self._information)) ** 2 / self._weight_squares  # Kish's effective number of fixes.
        covariance_m2 = max(scatter, 1.0) * (independent + (1 - independent) * weighing) * averaged_m2
        return Estimate(*destination(best.latitude, best.longitude, *mean_m), (covariance_m2 + covariance_m2.T) / 2)


def merge(sightings: Sequence[Sighting]) -> list[Group]:
    """Group sightings by transmitter. By-products of other emissions are dropped."""
    groups: list[Group] = []
    for sighting in sorted(_without_by_products(sightings), key=_distrust):
        if (group := _best_fitting({one: one.misfit(sighting) for one in groups})) is None:
            groups.append(Group([sighting]))
        else:
            group.add(sighting)
    settled: list[Group] = []
    while groups:
        group = groups.pop(0)
        if (other := _best_fitting({one: one.misfit_of_group(group) for one in settled})) is None:
            settled.append(group)
        else:
            settled.remove(other)
            groups.insert(0, Group(sorted([*other.sightings, *group.sightings], key=_distrust)))
    return settled


def _gate(group: Sequence[Sighting], other: Sequence[Sighting], *, is_near: bool) -> float:
    """The factor on `GATE` within which two groups are one transmitter; 0 if their emissions do not suit one.

    Echoes shift a fix differently at each frequency. So the gate is wider for what is evidently one signal or hopper.
    """
    own, others = [one.emission for one in group], [one.emission for one in other[:_COMPARED]]
    is_like = group[0].is_like(other[0])
    usual = _TIGHT if not is_like and _is_steady(group) and _is_steady(other) else 1.0
    if -own[0].gap_hz(others[0]) > SAME * max(own[0].width_hz, others[0].width_hz):  # One channel.
        return usual

    def mostly(relation: Callable[[Emission, Emission], bool]) -> bool:
        return 2 * sum(any(relation(emission, one) for one in own) for emission in others) > len(others)

    if is_near and any(emission.is_next_to(one) for emission in others for one in own):
        return math.inf
    hops = share_of_hops(own[:_COMPARED], others)
    if hops > _REGULAR or mostly(Emission.is_keyed_with):
        return _LOOSE
    if hops or mostly(Emission.may_be_part_of):
        return usual
    return float(is_like and mostly(Emission.is_next_to))


def _is_steady(group: Sequence[Sighting]) -> bool:
    return len(group) >= _STEADY_COUNT or sum(one.emission.duration_s for one in group) >= _STEADY_S


def _best_fitting(misfits: Mapping[Group, float]) -> Group | None:
    return min((group for group in misfits if misfits[group] < 1), key=misfits.__getitem__, default=None)


def _distrust(sighting: Sighting) -> tuple[bool, float]:
    return sighting.doubtful, float(np.trace(sighting.estimate.covariance_m2))


def _without_by_products(sightings: Sequence[Sighting]) -> Iterator[Sighting]:
    """Leave out splatter and IQ images, which have their cause's delays, and mark what else may be such."""
    in_time = sorted(sightings, key=lambda one: one.emission.start_s)
    starts_s, ends_s = np.array([one.emission.span_s for one in in_time]).reshape(-1, 2).T
    longest_s = (ends_s - starts_s).max(initial=0) + _SLACK_S
    for sighting in in_time:
        emission, (start_s, end_s) = sighting.emission, sighting.emission.span_s
        near = slice(*np.searchsorted(starts_s, [start_s - longest_s, end_s + _SLACK_S]))
        common_s = np.minimum(ends_s[near] + _SLACK_S, end_s) - np.maximum(starts_s[near] - _SLACK_S, start_s)
        caused_s = overshadowed_s = 0.0
        for index in np.flatnonzero(common_s > 0):
            other = in_time[near.start + index]
            weaker_db, (low_hz, high_hz) = other.emission.snr_db - emission.snr_db, other.emission.band_hz
            is_mirrored = weaker_db > _IMAGE_DB and shared(emission.band_hz, (-high_hz, -low_hz)) > SAME
            is_beside = weaker_db > _SPLATTER_DB and emission.is_beside(other.emission)
            if (is_mirrored and weaker_db > USUAL_IMAGE_DB) or (is_beside and weaker_db > _USUAL_SPLATTER_DB):
                overshadowed_s += common_s[index]
            if (is_mirrored or is_beside) and _is_caused(sighting, other, is_mirrored=is_mirrored):
                caused_s += common_s[index]
        if caused_s < SAME * emission.duration_s:
            yield replace(sighting, overshadowed=overshadowed_s > SAME * emission.duration_s)


def _is_caused(sighting: Sighting, cause: Sighting, *, is_mirrored: bool) -> bool:
    """Splatter has its cause's ratios. An image has not, because each receiver has its own imbalance."""
    if is_mirrored:
        gate = _LOOSE if sighting.doubtful else 1.0
    elif sighting.is_like(cause):  # Far out in the skirts, fixes are biased.
        gate = _LOOSE if cause.emission.snr_db - sighting.emission.snr_db > _IMAGE_DB else 1.0
    else:
        gate = float(sighting.doubtful)
    return cause.estimate.distance(sighting.estimate) < gate * GATE
