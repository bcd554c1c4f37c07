"""Tell steady errors from scatter in the residuals of many transmissions, and find the explanations that fit them.

Each explanation is a correction of the network with a few parameters, which is fitted together with all positions.
"""

import math
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from itertools import combinations
from typing import Final, Literal, NamedTuple

import numpy as np

from heimdall.geo.joint_fit import OWN_UNKNOWNS, Correction, Floats, JointFit, Ranges, fit_jointly
from heimdall.geo.paths import METRES_PER_NS
from heimdall.geo.sites import east_north_up_m
from heimdall.model.propagation import PRIOR_RADII
from heimdall.stamps.residuals import Residuals, sigma_ns, sigma_ratio
from heimdall.wire.job import Arrivals

Cause = Literal["clock", "position", "height", "delays", "positions"]

_MOST_TRANSMISSIONS, _MOST_RECEIVERS, _MOST_SUSPECTS = 60, 24, 4
"""Limits on the work. Sixty transmissions show a steady error of half a sigma."""
_FEWEST_TRANSMISSIONS: Final = 5
_STEADY_SHARE: Final = 0.5
"""Share of the residuals' variance that must be steady. Below it, a larger sigma is the better remedy."""
_BY_CHANCE: Final = 1e-4
"""Probability that scatter alone lets a correction appear to explain the residuals (F test)."""
_FITS: Final = 1.3
"""Largest ratio of an explanation's remaining sigma to the best one's. It is the tolerance of the sigma itself."""
_SAME_PLACE: Final = 0.4
"""Difference between two transmissions' timestamps, as a share of the residuals, below which they share a position.

With scatter alone, it would be 1.4.
"""
_NEAR_RADII: Final = 0.1
"""Distance, in network radii, within which transmitters see the receivers in nearly the same directions."""
_FEW_PLACES: Final = 8
"""Number of positions up to which fixed multipath cannot be told from errors of the network."""
_NEIGHBOURS_AGREE: Final = 0.5
"""Sigma of the residuals about those of the nearest fix, as a share of their whole sigma, below which they are steady.

With scatter alone, it would be 1.
"""
_HEIGHT_START_RADII: Final = 0.2
"""The search for a height starts this far above and below, because it has no slope in the receivers' own plane."""
_LEAST_HEIGHT_SIGMA_M: Final = 1e-3


class Explanation(NamedTuple):
    """A cause that fits the residuals.

    Attributes:
        receiver: the receiver whose clock or position is meant.
        late_ns: for a clock, how late its timestamps are.
    """

    cause: Cause
    receiver: str | None = None
    late_ns: float = 0.0


@dataclass(frozen=True, slots=True)
class SteadyError:
    """Evidence that the residuals are mostly steady.

    Attributes:
        explanations: the simplest causes that fit, if any.
        has_few_places: whether the transmissions come from too few positions to tell the causes apart.
    """

    explanations: Sequence[Explanation]
    has_few_places: bool

    def concerns(self, job: Arrivals) -> bool:
        """Return whether a job can have the error. It has not if it lacks the receivers that are to blame."""
        blamed = {explanation.receiver for explanation in self.explanations}
        return not blamed or None in blamed or any(arrival.id in blamed for arrival in job.receivers)


class _Tried(NamedTuple):
    """A fitted correction, and the ratio of the sigma that remains to the specified one."""

    fit: JointFit
    ratio: float
    degrees: float


def steady_error(sample: Sequence[Residuals], without: Collection[str] = ()) -> SteadyError | None:
    """Return what is steady in the residuals, or None if they are mostly scatter. Receivers can be left out."""
    heard = Counter(arrival.id for residuals in sample for arrival in residuals.arrivals if arrival.id not in without)
    names = [name for name, _ in heard.most_common(_MOST_RECEIVERS)]
    sample = [
        residuals
        for residuals in sample
        if residuals.prior.propagation != "sky"  # Its paths differ by far more than any of these errors.
        and sum(arrival.id in names for arrival in residuals.arrivals) > OWN_UNKNOWNS
    ]
    if len(sample) < _FEWEST_TRANSMISSIONS:
        return None
    sample = sample[:: -(-len(sample) // _MOST_TRANSMISSIONS)]
    network = _Network(sample, names)
    places = network.places()
    has_few_places = len(places) <= min(_FEW_PLACES, len(sample) / 2)
    if not has_few_places and len(places) < len(sample):
        # The multipath of a transmitter that stands still repeats, but says nothing about the network.
        network = _Network([sample[index] for index in places], names)
    general = dict(network.general_explanations())
    if not (has_few_places or any(map(network.is_improvement, general.values())) or network.neighbours_agree()):
        return None
    return SteadyError(network.simplest(general), has_few_places or network.is_narrow())


class _Network:
    """A sample of transmissions in local metres, and the corrections that can be tried on it."""

    def __init__(self, sample: Sequence[Residuals], names: Sequence[str]) -> None:
        points = {arrival.id: arrival.geolocation for residuals in sample for arrival in residuals.arrivals}
        self._names = [name for name in names if name in points]
        origin = points[self._names[0]].coordinates[:2]
        # Along the ground, a receiver without an altitude is as high as the transmitter.
        unknown_m = sample[0].prior.height_m if sample[0].prior.propagation == "ground" else 0.0
        places = [(points[name].longitude, points[name].latitude, points[name].altitude_m) for name in self._names]
        sites_m = east_north_up_m([(*place[:2], place[2] or unknown_m) for place in places], origin)
        self._fixes_m = east_north_up_m([residuals.fix for residuals in sample], origin)
        self._middle_m = np.median(sites_m, axis=0)  # A receiver that is listed far away does not move it.
        self._radius_m = float(np.median(np.linalg.norm(sites_m - self._middle_m, axis=1)))

        self._residuals_m, precision = np.zeros((2, len(sample), len(self._names)))
        for row, residuals in enumerate(sample):
            for arrival, residual_ns in zip(residuals.arrivals, residuals.residuals_ns, strict=True):
                if arrival.id in self._names:
                    column = self._names.index(arrival.id)
                    self._residuals_m[row, column] = residual_ns * METRES_PER_NS
                    precision[row, column] = (sigma_ns(arrival) * METRES_PER_NS) ** -2
        # Ranges that are rebuilt from the residuals need no model of refraction or of the Earth's curvature.
        ranges_m = np.linalg.norm(self._fixes_m[:, np.newaxis] - sites_m, axis=2) + self._residuals_m
        expected_m = np.tile(self._middle_m, (len(sample), 1))
        expected_m[:, 2] = self._fixes_m[:, 2] + [residuals.prior.height_m - residuals.fix[2] for residuals in sample]
        reach_m = PRIOR_RADII * float(np.linalg.norm(sites_m - self._middle_m, axis=1).max())
        sigmas_m = [(reach_m, reach_m, max(each.prior.height_sigma_m, _LEAST_HEIGHT_SIGMA_M)) for each in sample]
        self._ranges = Ranges(sites_m, ranges_m, precision, expected_m, np.array(sigmas_m))
        self._plain = self._try(Correction.of_delays(np.zeros((len(sites_m), 0))))
        self._size_m = self._plain.ratio / float(np.sqrt(np.median(precision[precision > 0])))
        sizes = (np.abs(self._residuals_m) * np.sqrt(precision)).sum(axis=0)
        self._suspects: list[int] = np.argsort(-sizes)[:_MOST_SUSPECTS].tolist()

    def places(self) -> list[int]:
        """Return the index of one transmission for each position from which the sample was sent."""
        ranges = self._ranges
        limit_m = min(_SAME_PLACE * self._size_m, _NEAR_RADII * self._radius_m)
        kept: list[int] = []
        for index in range(len(ranges.ranges_m)):
            if not (self._differences_m(ranges.ranges_m, index)[kept] < limit_m).any():
                kept.append(index)
        return kept

    def is_narrow(self) -> bool:
        """Return whether the fixes gather around a few positions."""
        centres_m: list[Floats] = []
        for fix_m in self._fixes_m:
            if all(math.dist(fix_m, centre_m) > _NEAR_RADII * self._radius_m for centre_m in centres_m):
                centres_m.append(fix_m)
        return len(centres_m) <= min(_FEW_PLACES, len(self._fixes_m) / 2)

    def neighbours_agree(self) -> bool:
        """Return whether fixes that lie near each other have much the same residuals, whatever their cause."""
        if len(self._fixes_m) <= _FEW_PLACES:
            return False
        apart_m = np.linalg.norm(self._fixes_m[:, np.newaxis] - self._fixes_m, axis=2)
        apart_m[apart_m < _NEAR_RADII * self._radius_m] = np.inf  # These may share their multipath.
        changes_m = np.array([self._differences_m(self._residuals_m, index) for index in range(len(apart_m))])
        is_pair = np.isfinite(changes_m + apart_m)
        nearest, changes_m = np.where(is_pair, apart_m, np.inf).argmin(axis=1), np.where(is_pair, changes_m, np.inf)
        heard = self._ranges.precision > 0
        sizes_m = np.std(self._residuals_m, axis=1, ddof=1, where=heard)
        # The difference of two independent residuals is √2 times as large as one.
        changes_m = changes_m[np.arange(len(nearest)), nearest] / np.sqrt(2)
        return bool(np.median(changes_m) < _NEIGHBOURS_AGREE * np.median(sizes_m))

    def general_explanations(self) -> Iterator[tuple[Explanation, _Tried]]:
        """Try the explanations that concern all receivers."""
        count = len(self._names)
        lowered = Correction(np.zeros((count, 1)), np.tile([[0.0], [0.0], [-1.0]], (count, 1, 1)))
        heights_m = np.array([[1.0], [-1.0]]) * _HEIGHT_START_RADII * self._radius_m
        yield Explanation("height"), self._try(lowered, heights_m)
        yield Explanation("delays"), self._try(Correction.of_delays(np.eye(count)))
        yield Explanation("positions"), self._try(self._moving(range(count)), [None, None, *self._exchanges()])

    def is_improvement(self, tried: _Tried) -> bool:
        """Return whether a correction explains most of the residuals, and more than it would by chance."""
        before, after = self._plain.ratio**2, tried.ratio**2
        if tried.degrees < 1 or not after < (1 - _STEADY_SHARE) * before:
            return False
        from scipy.special import fdtrc  # noqa: PLC0415 - sound timestamps never need it

        spent = max(tried.fit.spent, 1.0)
        explained = (before * self._plain.degrees - after * tried.degrees) / spent
        return bool(not after or fdtrc(spent, tried.degrees, explained / after) < _BY_CHANCE)

    def simplest(self, general: dict[Explanation, _Tried]) -> list[Explanation]:
        """Return the explanations that fit as well as any, without those that only extend a simpler one."""
        tried = dict(self._receiver_explanations()) | general
        tried = {explanation: each for explanation, each in tried.items() if self.is_improvement(each)}
        least = max(min((each.ratio for each in tried.values()), default=1.0), 1.0)
        fitting = [explanation for explanation, each in tried.items() if each.ratio <= _FITS * least]
        clocks = {explanation.receiver for explanation in fitting if explanation.cause == "clock"}
        return [
            explanation
            for explanation in fitting
            if not (explanation.cause == "position" and explanation.receiver in clocks)
            and not (explanation.cause == "delays" and clocks)
            and not (explanation.cause == "positions" and len(fitting) > 1)
        ]

    def _receiver_explanations(self) -> Iterator[tuple[Explanation, _Tried]]:
        """Try the clock and the position of the receivers with the largest residuals."""
        for index in self._suspects:
            late = self._try(Correction.of_delays(np.eye(len(self._names))[:, [index]]))
            yield Explanation("clock", self._names[index], late.fit.parameters.item() / METRES_PER_NS), late
            # It may be listed far from the others, so one search starts among them.
            inwards_m = np.append(0.0, self._middle_m - self._ranges.sites_m[index])[:3]
            yield Explanation("position", self._names[index]), self._try(self._moving([index]), [None, inwards_m])

    def _exchanges(self) -> Iterator[Floats]:
        """Yield starts for the search of all positions, with two suspects exchanged, if the errors are that large."""
        if self._size_m > _NEAR_RADII * self._radius_m:
            for first, second in combinations(self._suspects, 2):
                start = np.zeros((len(self._names), 3))
                start[first, 1:] = (self._ranges.sites_m[second] - self._ranges.sites_m[first])[:2]
                start[second] = -start[first]
                yield start.ravel()

    def _moving(self, indices: Sequence[int]) -> Correction:
        """Return a correction with a delay and a shift to the east and north for each of these receivers."""
        effects = np.zeros((len(self._names), 4, 3 * len(indices)))
        for number, index in enumerate(indices):
            effects[index, :3, 3 * number : 3 * number + 3] = np.eye(3)
        return Correction(effects[:, 0], effects[:, 1:])

    def _try(self, correction: Correction, parameters: Sequence[Floats | None] | Floats = (None, None)) -> _Tried:
        """Fit a correction from several starts, and return the best result.

        The positions start at the fixes with the first `parameters`, and in the network's middle with the others.
        """
        degrees, tried = self._ranges.degrees, []
        for number, start in enumerate(parameters):
            fit = fit_jointly(self._ranges, correction, self._ranges.expected_m if number else self._fixes_m, start)
            left = float(degrees.sum()) - fit.spent
            ratio = sigma_ratio(fit.squares, degrees) * np.sqrt(degrees.sum() / max(left, 1.0))
            tried.append(_Tried(fit, float(ratio), left))
        return min(tried, key=lambda each: each.ratio)

    def _differences_m(self, values_m: Floats, index: int) -> Floats:
        """Return the standard deviation of each row less the row `index`, over the receivers that both have.

        It is infinite if they share too few receivers to fix a position.
        """
        shared = (self._ranges.precision > 0) & (self._ranges.precision[index] > 0)
        are_comparable = shared.sum(axis=1) >= OWN_UNKNOWNS
        sigmas_m = np.std(values_m - values_m[index], axis=1, ddof=1, where=shared | ~are_comparable[:, np.newaxis])
        return np.where(are_comparable, sigmas_m, np.inf)
