"""Estimate the real timing noise from the residuals of fixes, and compare it with the specified sigma.

A transmission with more timestamps than unknowns leaves residuals. In units of the specified sigma, their sum of
squares is k² times a χ² variable, where k is the ratio of the true sigma to the specified one. The estimate of k caps
each sum at its 95 % quantile (Huber's "proposal 2"), so that a few outliers do not dominate.
"""

import math
from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass
from typing import Final, NamedTuple

import numpy as np

from heimdall.geo.paths import earth_centred_m
from heimdall.geo.sites import coordinates_of, longest_baseline_ns
from heimdall.model.propagation import path_prior
from heimdall.stamps.receptions import FEWEST_STAMPS
from heimdall.wire.job import Arrivals
from heimdall.wire.result import LocalizationResult

_ALL_OF_FIRST: Final = 60
"""Number of transmissions at the start of the input that are all used to estimate the timing noise.

Later transmissions are sampled more and more sparsely. Of 10,000 transmissions, about 350 are used, which determines
the timing sigma to about 5 %.
"""
_FEWEST_TRANSMISSIONS: Final = 5
"""Minimum number of transmissions for an estimate. Fewer would not be representative of the network."""
_FEWEST_DEGREES: Final = 0.5
"""Minimum degrees of freedom that a fix's residuals need to be used for estimating the timing noise.

With fewer, the residuals mostly reflect the assumed height of the transmitter.
"""
_CULPRIT_SHARE: Final = 0.8
"""Fraction of all rejected timestamps that must come from one receiver for it to count as faulty.

If the cause were an underestimated timing sigma, the rejections would be spread over all receivers.
"""
_NORMAL_95: Final = 1.645
_LOST_BY_CAP: Final = 0.1
"""Bias correction for χ² values that have been capped at their 95 % quantile.

Capping lowers their mean by 0.09 for one degree of freedom, and by 0.13 for five. One value is close enough for all.
"""
_STANDARD_ERRORS: Final = 4.0
"""Number of standard errors by which the measured and specified timing sigmas must differ to cause a warning.

The threshold is high because the test is repeated after every batch of fixes, and each repeat risks a false alarm.
"""
_TOO_SMALL: Final = 1.3
"""Ratio of the measured to the specified timing sigma above which a warning is given.

At this ratio, a 95 % ellipse contains the true position in only 83 % of cases.
"""
_TOO_LARGE: Final = 2.0
"""Ratio of the specified to the measured timing sigma above which a warning is given.

The limit is lenient, because an overestimated sigma does less harm than an underestimated one. At this ratio, an error
ellipse has four times the necessary area.
"""
_STEPS: Final = 100
"""Maximum number of iterations for estimating the ratio of the true timing sigma to the specified one.

The estimate gains one digit of accuracy every few iterations.
"""


class _Residuals(NamedTuple):
    """One fix's sum of squared residuals, in units of the specified variance, and its degrees of freedom."""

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
    """Evidence that the real timing noise differs from the specified sigma.

    Attributes:
        ratio: the estimated sigma divided by the specified one.
        time_sigma_ns: the clock sigma that would match the residuals.
        transmissions: the number of transmissions behind the estimate.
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
        """Return whether this job is selected for estimating the timing noise. If so, pass its result to `add()`.

        Call this exactly once per job.
        """
        if len(job.receivers) <= FEWEST_STAMPS:
            return False
        self._offered += 1
        return self._offered % (self._offered // _ALL_OF_FIRST + 1) == 0

    def add(self, job: Arrivals, result: LocalizationResult) -> None:
        """Add a fix's residuals to the sample. Fixes without residuals or timing sigmas contribute nothing."""
        variances_ns2 = (
            np.array([(arrival.time_sigma_ns or 0.0, arrival.arrival_sigma_ns or 0.0) for arrival in job.receivers])
            ** 2
        )
        measured = {arrival.id for arrival in result.arrivals if arrival.residual_ns is not None}
        if any(arrival.time_sigma_ns is None for arrival in job.receivers) or not variances_ns2.sum(axis=1).all():
            return
        used = measured.intersection(receiver.id for receiver in result.receivers_used)
        if used != measured:
            measured -= _impossible(job, result) - used
        of_all = _residuals(job, result, measured)
        of_used = of_all if used == measured else _residuals(job, result, used)
        self._samples.append(_Sample(of_all, of_used, frozenset(measured - used), *variances_ns2.mean(axis=0).tolist()))
        self._heard.update(measured)

    def contradiction(self) -> Contradiction | None:
        """Return the mismatch between the residuals and the specified sigma, or None if it is not significant."""
        # With too small a sigma, good stamps are left out too. They count, unless their receiver is the usual culprit.
        left_out = Counter(name for sample in self._samples for name in sample.left_out)
        most = max(_FEWEST_TRANSMISSIONS, _CULPRIT_SHARE * left_out.total())
        faulty = {name for name, count in left_out.items() if 2 * count > self._heard[name] or count >= most}
        chosen = [sample.of_used if sample.left_out & faulty else sample.of_all for sample in self._samples]
        chosen = [residuals for residuals in chosen if residuals.degrees >= _FEWEST_DEGREES]
        if len(chosen) < _FEWEST_TRANSMISSIONS:
            return None
        ratio = _ratio(chosen)
        if not ratio:
            return None
        # The logarithm of a sigma from n degrees of freedom has the variance 1/(2n).
        by_chance = math.exp(_STANDARD_ERRORS / math.sqrt(2 * sum(residuals.degrees for residuals in chosen)))
        if 1 / max(_TOO_LARGE, by_chance**2) < ratio < max(_TOO_SMALL, by_chance):
            return None
        clock_ns2 = float(np.median([sample.clock_variance_ns2 for sample in self._samples]))
        stamp_ns2 = float(np.median([sample.stamp_variance_ns2 for sample in self._samples]))
        fitting_ns2 = ratio**2 * (clock_ns2 + stamp_ns2) - stamp_ns2
        return Contradiction(ratio, math.sqrt(fitting_ns2), len(chosen)) if fitting_ns2 > 0 else None


def _impossible(job: Arrivals, result: LocalizationResult) -> set[str]:
    """Return the receivers whose residuals are too large for any position, for example after a counter reset."""
    crossing_ns = longest_baseline_ns(job.receivers)
    # Moving the transmitter changes a difference of arrivals by at most twice the time between the receivers.
    return {arrival.id for arrival in result.arrivals if abs(arrival.residual_ns or 0.0) > 2 * crossing_ns}


def _residuals(job: Arrivals, result: LocalizationResult, ids: Collection[str]) -> _Residuals:
    """Return the residuals of the receivers `ids` after a linearised refit of position and transmit time."""
    receivers = [arrival for arrival in job.receivers if arrival.id in ids]
    if len(receivers) <= FEWEST_STAMPS:
        return _Residuals(0.0, 0.0)
    residual_ns = {arrival.id: arrival.residual_ns for arrival in result.arrivals}
    height_m = (result.path.height_m if result.path else None) or 0.0
    places = coordinates_of(arrival.geolocation for arrival in receivers)
    fix_m = earth_centred_m(result.position.latitude, result.position.longitude, height_m)
    towards = earth_centred_m(*places) - fix_m
    towards /= np.maximum(np.linalg.norm(towards, axis=1, keepdims=True), np.finfo(float).tiny)
    horizontal = np.linalg.svd(fix_m[np.newaxis])[2][1:]  # Two unit vectors at right angles to the vertical.
    sigma_ns = np.array(
        [math.hypot(arrival.time_sigma_ns or 0.0, arrival.arrival_sigma_ns or 0.0) for arrival in receivers]
    )
    slopes = np.column_stack([towards @ horizontal.T, np.ones(len(receivers))]) / sigma_ns[:, np.newaxis]
    errors = np.array([residual_ns[arrival.id] for arrival in receivers]) / sigma_ns
    remaining = errors - slopes @ np.linalg.lstsq(slopes, errors)[0]
    return _Residuals(float(remaining @ remaining), len(receivers) - FEWEST_STAMPS - _spent_on_height(job, result))


def _spent_on_height(job: Arrivals, result: LocalizationResult) -> float:
    """Return the degrees of freedom, from 0 to 1, that a fix used to estimate the transmitter's height.

    This equals the fraction by which the fit reduced the height's prior variance.
    """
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
