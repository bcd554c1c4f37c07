"""Learn from fixes how much the stamps scatter, and whether that contradicts their stated sigma.

A transmission with more stamps than unknowns leaves residuals. In units of the stated sigma, their sum of squares is k²
times a χ² variable, where k is the true sigma over the stated one. The estimate of k caps each sum at its 95 % quantile
(Huber's "proposal 2"), so a few wild stamps do not decide it.
"""

import math
from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass
from typing import Final, NamedTuple

import numpy as np

from heimdall.geo.paths import SPEED_IN_AIR_M_S, earth_centred_m
from heimdall.geo.sites import separations_m
from heimdall.model.propagation import path_prior
from heimdall.stamps.receptions import FEWEST_STAMPS
from heimdall.wire.job import Arrivals
from heimdall.wire.result import LocalizationResult
from heimdall.wire.time import NANOSECONDS

_ALL_OF_FIRST: Final = 60
"""Later transmissions are sampled ever more thinly: some 350 of 10,000, which give k to about 5 %."""
_FEWEST_TRANSMISSIONS: Final = 5
"""Fewer say more about themselves than about the network."""
_FEWEST_DEGREES: Final = 0.5
"""Of freedom. With fewer, the residuals depend more on the assumed height than on the stamps."""
_CULPRIT_SHARE: Final = 0.8
"""A receiver with this share of all timestamps that were left out is faulty. Too small a sigma spreads them."""
_NORMAL_95: Final = 1.645
_LOST_BY_CAP: Final = 0.1
"""The mean of a χ² variable falls by this if it is capped at its 95 % quantile: 0.09 for one degree, 0.13 for five."""
_STANDARD_ERRORS: Final = 4.0
"""The estimate is tested after each batch, and must not cry wolf in a long run."""
_TOO_SMALL: Final = 1.3
"""With a sigma that is too small by this factor, a 95 % ellipse holds 83 %."""
_TOO_LARGE: Final = 2.0
"""A sigma that is too large does less harm; by this factor, an ellipse has four times the area that it needs."""
_STEPS: Final = 100
"""Of the fixed-point iteration, which starts at the median and gains a digit in a few."""


class _Residuals(NamedTuple):
    """Of one transmission: their sum of squares in stated sigmas, and its degrees of freedom."""

    squares: float
    degrees: float


class _Sample(NamedTuple):
    of_all: _Residuals
    of_used: _Residuals
    left_out: frozenset[str]
    clock_variance_ns2: float
    stamp_variance_ns2: float


@dataclass(frozen=True, slots=True)
class Contradiction:
    """Stamps that do not scatter as stated.

    Attributes:
        ratio: of their sigma to the stated one.
        time_sigma_ns: the clocks' sigma that would fit.
        transmissions: number of those that show it.
    """

    ratio: float
    time_sigma_ns: float
    transmissions: int


class Scatter:
    """Collects the residuals of a sample of fixes."""

    def __init__(self) -> None:
        self._offered = 0
        self._samples: list[_Sample] = []
        self._heard: Counter[str] = Counter()

    def wants(self, job: Arrivals) -> bool:
        """Whether this job's result should be added. Ask once for each job."""
        if len(job.receivers) <= FEWEST_STAMPS:
            return False
        self._offered += 1
        return self._offered % (self._offered // _ALL_OF_FIRST + 1) == 0

    def add(self, job: Arrivals, result: LocalizationResult) -> None:
        """Take in a job's residuals. Nothing is learnt from a model that gives none, or from stamps without a sigma."""
        variances_ns2 = (
            np.array([(one.time_sigma_ns or 0.0, one.arrival_sigma_ns or 0.0) for one in job.receivers]) ** 2
        )
        measured = {one.id for one in result.arrivals if one.residual_ns is not None}
        if any(one.time_sigma_ns is None for one in job.receivers) or not variances_ns2.sum(axis=1).all():
            return
        used = measured.intersection(one.id for one in result.receivers_used)
        if used != measured:
            measured -= _impossible(job, result) - used
        of_all = _residuals(job, result, measured)
        of_used = of_all if used == measured else _residuals(job, result, used)
        self._samples.append(_Sample(of_all, of_used, frozenset(measured - used), *variances_ns2.mean(axis=0).tolist()))
        self._heard.update(measured)

    def contradiction(self) -> Contradiction | None:
        """What the residuals say against the stated sigma; None if they agree with it, or are too few."""
        # With too small a sigma, good stamps are left out too. They count, unless their receiver is the usual culprit.
        left_out = Counter(name for one in self._samples for name in one.left_out)
        most = max(_FEWEST_TRANSMISSIONS, _CULPRIT_SHARE * left_out.total())
        faulty = {name for name, count in left_out.items() if 2 * count > self._heard[name] or count >= most}
        chosen = [one.of_used if one.left_out & faulty else one.of_all for one in self._samples]
        chosen = [one for one in chosen if one.degrees >= _FEWEST_DEGREES]
        if len(chosen) < _FEWEST_TRANSMISSIONS or not (ratio := _ratio(chosen)):
            return None
        # The logarithm of a sigma from n degrees of freedom has the variance 1/(2n).
        by_chance = math.exp(_STANDARD_ERRORS / math.sqrt(2 * sum(one.degrees for one in chosen)))
        if 1 / max(_TOO_LARGE, by_chance**2) < ratio < max(_TOO_SMALL, by_chance):
            return None
        clock_ns2 = float(np.median([one.clock_variance_ns2 for one in self._samples]))
        stamp_ns2 = float(np.median([one.stamp_variance_ns2 for one in self._samples]))
        fitting_ns2 = ratio**2 * (clock_ns2 + stamp_ns2) - stamp_ns2
        return Contradiction(ratio, math.sqrt(fitting_ns2), len(chosen)) if fitting_ns2 > 0 else None


def _impossible(job: Arrivals, result: LocalizationResult) -> set[str]:
    """The receivers whose timestamps no other position would explain either, as after their counter has restarted."""
    crossing_ns = max(separations_m(tuple(job.receivers))) / SPEED_IN_AIR_M_S * NANOSECONDS
    # Moving the transmitter changes a difference of arrivals by at most twice the time between the receivers.
    return {arrival.id for arrival in result.arrivals if abs(arrival.residual_ns or 0.0) > 2 * crossing_ns}


def _residuals(job: Arrivals, result: LocalizationResult, ids: Collection[str]) -> _Residuals:
    """What remains of these receivers' residuals after the best small change of place and time."""
    receivers = [one for one in job.receivers if one.id in ids]
    if len(receivers) <= FEWEST_STAMPS:
        return _Residuals(0.0, 0.0)
    residual_ns = {one.id: one.residual_ns for one in result.arrivals}
    height_m = (result.path.height_m if result.path else None) or 0.0
    places = np.array(
        [(one.geolocation.latitude, one.geolocation.longitude, one.geolocation.altitude_m) for one in receivers]
    )
    fix_m = earth_centred_m(result.position.latitude, result.position.longitude, height_m)
    towards = earth_centred_m(*places.T) - fix_m
    towards /= np.maximum(np.linalg.norm(towards, axis=1, keepdims=True), np.finfo(float).tiny)
    horizontal = np.linalg.svd(fix_m[np.newaxis])[2][1:]  # Two unit vectors at right angles to the vertical.
    sigma_ns = np.array([math.hypot(one.time_sigma_ns or 0.0, one.arrival_sigma_ns or 0.0) for one in receivers])
    slopes = np.column_stack([towards @ horizontal.T, np.ones(len(receivers))]) / sigma_ns[:, np.newaxis]
    errors = np.array([residual_ns[one.id] for one in receivers]) / sigma_ns
    remaining = errors - slopes @ np.linalg.lstsq(slopes, errors)[0]
    return _Residuals(float(remaining @ remaining), len(receivers) - FEWEST_STAMPS - _spent_on_height(job, result))


def _spent_on_height(job: Arrivals, result: LocalizationResult) -> float:
    """The share of a degree of freedom that the height took: that by which the stamps reduced its variance."""
    path = result.path
    if path is None or not path.height_sigma_m or path.propagation == "ground":
        return 0.0
    channels = tuple(range(len(job.receivers)))
    prior = path_prior(tuple(job.receivers), channels, job.center_frequency, job.transmitter, None)
    if prior.propagation != path.propagation:  # The model has a prior of its own.
        return 1.0
    return max(0.0, 1 - (path.height_sigma_m / prior.height_sigma_m) ** 2)


def _ratio(residuals: Collection[_Residuals]) -> float:
    squares, degrees = np.array(list(residuals)).T
    # Wilson and Hilferty: the cube root of χ²/n is nearly normal.
    variance = 2 / (9 * degrees)
    cap = degrees * (1 - variance + _NORMAL_95 * np.sqrt(variance)) ** 3
    expected = (degrees - _LOST_BY_CAP).sum()
    squared_ratio = float(np.median(squares / degrees))
    for _ in range(_STEPS):
        before, squared_ratio = squared_ratio, float(np.minimum(squares, cap * squared_ratio).sum() / expected)
        if math.isclose(before, squared_ratio, rel_tol=1e-6):
            break
    return math.sqrt(squared_ratio)
