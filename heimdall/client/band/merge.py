"""Group located emissions by transmitter, and merge their fixes.

Emissions belong to one transmitter if their fixes agree and they share a channel, are parts of one signal, or are
frequency hops. Empirical thresholds were tuned on the scenes of `bench.accuracy.band`.
"""

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple, Self

import numpy as np
from numpy.typing import NDArray

from heimdall.client.band.detect import USUAL_IMAGE_DB
from heimdall.client.band.emission import SAME, Emission, share_of_hops, shared
from heimdall.client.band.ratios import ratio_change_db
from heimdall.client.band.spectrogram import Levels
from heimdall.numerics.geo.wgs84 import destination, geodesic_between
from heimdall.wire.result import LocalizationResult
from heimdall.wire.warnings import WarningCode

Array = NDArray[np.float64]

GATE: Final = -2 * math.log(1e-4)
"""The association gate: the largest squared Mahalanobis distance at which two fixes match.

Two fixes of the same position exceed this distance with a probability of 1 in 10,000.
"""
_LOOSE: Final = 4.0
"""Factor that widens the association gate for fixes whose error ellipses are unreliable.

The gate is a squared distance, so a factor of 4 is equivalent to doubling the ellipses' axes.
"""
_TIGHT: Final = 0.5
"""Factor that narrows the association gate when the received powers suggest different transmitters.

The narrower gate still accepts 99 % of the pairs of fixes that come from the same position.
"""
NEAR_M: Final = 500.0
"""Distance by which multipath can separate the fixes of one wideband signal, in metres.

This can happen even if the fixes have small error ellipses.
"""
_UNLIKE_DB: Final = 4.0
"""Threshold for telling two transmitters apart by their received powers.

Each emission has a set of power ratios between the receivers. If these ratios differ by more than this threshold, two
emissions probably come from different transmitters.
"""
_STEADY_S, _STEADY_COUNT = 0.25, 3
"""Minimum total duration, and minimum number of emissions, for identifying a transmitter by received power.

A transmitter is identified by the ratios between its powers at different receivers. Fading makes these ratios
unreliable in a single short emission. They are trusted once either minimum is reached.
"""
_SPLATTER_DB, _IMAGE_DB = 6.0, 15.0
"""Minimum amounts by which adjacent-channel splatter and IQ images are weaker than the original signal."""
_USUAL_SPLATTER_DB: Final = 35.0
"""Level below an adjacent signal, in decibels, at which an emission is suspected of being splatter.

This applies even if the emission is located far from that signal's transmitter. Splatter from several transmitters can
mix, and then gives a fix that matches none of their positions.
"""
_SLACK_S: Final = 0.005
"""Time tolerance for attributing adjacent-channel splatter to an emission, in seconds.

Key clicks appear one or two spectrogram rows before the emission starts or after it ends.
"""
_REGULAR: Final = 0.6
"""Minimum fraction of emissions that must look like frequency hops for two groups to form a hopping sequence.

The fixes of such groups may then lie further apart, and still be attributed to one transmitter.
"""
_FEWEST_HOPS: Final = 3
"""Fewest emissions that form a hopping sequence. Any two bursts of similar length look like hops."""
_COMPARED: Final = 16
"""Maximum number of a group's emissions to compare with another group, which bounds the run time."""
_MOST_INDEPENDENT: Final = 0.8
"""Largest fraction of a fix's variance that averaging many fixes may remove.

Averaging removes only errors that are independent between fixes. At least 20 % of the variance is assumed to be a bias
common to all fixes, because their scatter cannot rule out a bias that small.
"""
_PRIOR_FREEDOM: Final = 4
"""Degrees of freedom added to the divisor when estimating the scatter of a transmitter's fixes.

This regularises the estimate, which is unreliable if there are only two or three fixes.
"""


class Estimate(NamedTuple):
    """A position in degrees, with its 2 x 2 east-north covariance matrix."""

    latitude: float
    longitude: float
    covariance_m2: Array

    def offset_m(self, other: Estimate) -> Array:
        """Return the east and north offsets from this position to `other`."""
        line = geodesic_between(self.latitude, self.longitude, other.latitude, other.longitude)
        return np.array([line.east_m, line.north_m])

    def distance(self, other: Estimate) -> float:
        """Return the squared Mahalanobis distance to another, independent estimate."""
        offset_m = self.offset_m(other)
        return float(offset_m @ np.linalg.solve(self.covariance_m2 + other.covariance_m2, offset_m))


@dataclass(frozen=True, slots=True, eq=False)
class Sighting:
    """A located emission.

    Attributes:
        levels: each receiver's power in the emission, relative to the noise.
        estimate: the fix before any widening. What a widened ellipse covers, such as a misplaced receiver, moves all
            fixes alike, so it must not make neighbours match.
        mixed: whether the emission seems to contain two transmitters.
        doubtful: whether the emission is mixed or its arrival times are inconsistent.
        answer: the result, stored as JSON to save memory.
        overshadowed: whether a far stronger emission lies at an adjacent frequency or at the image frequency.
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
        """Create a `Sighting`, which pairs a detected emission with its position fix."""
        own = fix.candidates[0] if fix.candidates else fix
        estimate = Estimate(fix.position.latitude, fix.position.longitude, np.array(own.covariance_m2))
        codes = {warning.code for warning in fix.warnings}
        mixed = not codes.isdisjoint({WarningCode.TWO_TRANSMITTERS, WarningCode.FADING_OR_TWO_TRANSMITTERS})
        # A fix without a faulty receiver is better than one that was too coarse to notice the fault.
        doubtful = mixed or ("inconsistent" in fix.flags and WarningCode.RECEIVER_LEFT_OUT not in codes)
        return cls(emission, levels, estimate, mixed, doubtful, fix.model_dump_json())

    def is_like(self, other: Sighting) -> bool:
        """Return whether both emissions have the same power ratios between receivers.

        Emissions from one transmitter do, unless there is fading.
        """
        return bool(ratio_change_db(self.levels, other.levels) < _UNLIKE_DB)

    def fix(self) -> LocalizationResult:
        """Return the emission's localisation result, parsed from the stored JSON."""
        return LocalizationResult.model_validate_json(self.answer)


class Group:
    """The sightings (located emissions) of one transmitter. Add them in order, most reliable first.

    Attributes:
        sightings: all sightings, in the order added.
        used: the sightings that contribute to the position. Doubtful ones are used only if there are no others.
    """

    def __init__(self, sightings: Sequence[Sighting]) -> None:
        self.sightings: list[Sighting] = []
        self.used: list[Sighting] = []
        self.best = sightings[0]
        self._estimate: Estimate | None = None
        self._bands_hz: set[tuple[float, float]] = set()
        # Sums over the fixes of W, W·x and x'·W·x: W is the inverse covariance, x the offset from the best fix.
        self._information, self._weighted_m, self._squares = np.zeros((2, 2)), np.zeros(2), 0.0
        self._weight_squares = 0.0
        for sighting in sightings:
            self.add(sighting)

    def add(self, sighting: Sighting) -> None:
        """Add a located emission to this transmitter's group."""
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
        self._estimate = None

    @property
    def estimate(self) -> Estimate:
        """The group's position. It is computed when needed, and not for each sighting of two groups that merge."""
        if self._estimate is None:
            self._estimate = self._mean()
        return self._estimate

    def misfit(self, sighting: Sighting) -> float:
        """Return how badly a located emission fits this group's position. A value below 1 is a match.

        The value is their statistical distance divided by the largest distance accepted. It is infinite if the emission
        is on another frequency channel.
        """
        if not any(shared(sighting.emission.band_hz, band_hz) > SAME for band_hz in self._bands_hz):
            return math.inf
        like, unlike = (_LOOSE, 1.0) if sighting.doubtful else (1.0, _TIGHT)
        return self.estimate.distance(sighting.estimate) / (GATE * (like if sighting.is_like(self.best) else unlike))

    def misfit_of_group(self, other: Group) -> float:
        """Return how badly another group of emissions fits this group's position. A value below 1 is a match.

        The value is their statistical distance divided by the largest distance accepted. Matching groups are parts of
        one signal, or frequency hops of one transmitter.
        """
        misfit = self.for_matching.distance(other.for_matching) / GATE
        is_near = math.hypot(*self.estimate.offset_m(other.estimate)) < NEAR_M
        if misfit > _LOOSE and not is_near:
            return math.inf
        gate = _gate(self.sightings, other.sightings, is_near=is_near)
        return misfit / gate if gate else math.inf

    @property
    def for_matching(self) -> Estimate:
        """The mean, with at most the best fix's variance. Otherwise, each wrong merge widens the gate for the next."""
        covariance_m2 = self.estimate.covariance_m2
        excess = float(covariance_m2.trace() / self.best.estimate.covariance_m2.trace())
        return self.estimate._replace(covariance_m2=covariance_m2 / max(excess, 1.0))

    def _mean(self) -> Estimate:
        """Return the weighted mean of the fixes, with its covariance.

        Clock and multipath errors are common to all fixes, so they neither average out nor appear as scatter. Averaging
        therefore reduces only the fraction of the variance that appears as scatter.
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
    """Group located emissions by transmitter, dropping splatter and IQ images."""
    groups: list[Group] = []
    for sighting in sorted(_without_by_products(sightings), key=_distrust):
        if (group := _best_fitting({candidate: candidate.misfit(sighting) for candidate in groups})) is None:
            groups.append(Group([sighting]))
        else:
            group.add(sighting)
    settled: list[Group] = []
    while groups:
        group = groups.pop(0)
        if (other := _best_fitting({candidate: candidate.misfit_of_group(group) for candidate in settled})) is None:
            settled.append(group)
        else:
            settled.remove(other)
            groups.insert(0, Group(sorted([*other.sightings, *group.sightings], key=_distrust)))
    return settled


def _gate(group: Sequence[Sighting], other: Sequence[Sighting], *, is_near: bool) -> float:
    """Return a scale factor for the distance threshold below which two groups of emissions are merged.

    The factor is 0 if the emissions cannot come from one transmitter. It is larger if they clearly form one signal or
    hopping sequence, because multipath shifts a fix differently at each frequency.
    """
    own, others = [sighting.emission for sighting in group], [sighting.emission for sighting in other[:_COMPARED]]
    is_like = group[0].is_like(other[0])
    usual = _TIGHT if not is_like and _is_steady(group) and _is_steady(other) else 1.0
    if -own[0].gap_hz(others[0]) > SAME * max(own[0].width_hz, others[0].width_hz):  # One channel.
        return usual

    def mostly(relation: Callable[[Emission, Emission], bool]) -> bool:
        return 2 * sum(any(relation(emission, member) for member in own) for emission in others) > len(others)

    if is_near and any(emission.is_next_to(member) for emission in others for member in own):
        return math.inf
    hops = share_of_hops(own[:_COMPARED], others)
    is_sequence = hops > _REGULAR and len(own) + len(others) >= _FEWEST_HOPS
    if is_sequence or mostly(Emission.is_keyed_with):
        return _LOOSE
    if hops or mostly(Emission.may_be_part_of):
        return usual
    return float(is_like and mostly(Emission.is_next_to))


def _is_steady(group: Sequence[Sighting]) -> bool:
    return len(group) >= _STEADY_COUNT or sum(sighting.emission.duration_s for sighting in group) >= _STEADY_S


def _best_fitting(misfits: Mapping[Group, float]) -> Group | None:
    return min((group for group in misfits if misfits[group] < 1), key=misfits.__getitem__, default=None)


def _distrust(sighting: Sighting) -> tuple[bool, float]:
    return sighting.doubtful, float(np.trace(sighting.estimate.covariance_m2))


def _without_by_products(sightings: Sequence[Sighting]) -> Iterator[Sighting]:
    """Drop splatter and IQ images whose fixes match the position of the signal that caused them.

    Emissions that look like splatter or images but are located elsewhere are kept, and marked as `overshadowed`.
    """
    in_time = sorted(sightings, key=lambda sighting: sighting.emission.start_s)
    starts_s, ends_s = np.array([sighting.emission.span_s for sighting in in_time]).reshape(-1, 2).T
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
    """Return whether the fixes agree well enough for `sighting` to be splatter or an IQ image of `cause`.

    Splatter should also have the same power ratios between receivers as its source. An image need not, because each
    receiver has its own IQ imbalance.
    """
    if is_mirrored:
        gate = _LOOSE if sighting.doubtful else 1.0
    elif sighting.is_like(cause):  # Far out in the skirts, fixes are biased.
        gate = _LOOSE if cause.emission.snr_db - sighting.emission.snr_db > _IMAGE_DB else 1.0
    else:
        gate = float(sighting.doubtful)
    return cause.estimate.distance(sighting.estimate) < gate * GATE
