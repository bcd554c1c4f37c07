"""The residuals of one fix from timestamps, and the size of many such residuals in units of their sigma.

A transmission with more timestamps than unknowns leaves residuals. In units of the specified sigma, their sum of
squares is k² times a χ² variable, where k is the ratio of the true sigma to the specified one. The estimate of k caps
each sum at its 95 % quantile (Huber's "proposal 2"), so that a few outliers do not dominate.
"""

import math
from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, Self

import numpy as np
from numpy.typing import NDArray

from heimdall.inference.features.propagation import PathPrior, path_prior
from heimdall.numerics.geo.position_fit import refit
from heimdall.numerics.geo.receiver_geometry import Floats
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS, east_north_up_m, longest_baseline_ns
from heimdall.wire.job import Arrival, Arrivals

FEWEST_DEGREES: Final = 0.5
"""Minimum degrees of freedom that a fix's residuals need to be used for estimating the timing noise.

With fewer, the residuals mostly reflect the assumed height of the transmitter.
"""
_NORMAL_95, _NORMAL_99 = 1.645, 2.326
_LOST_BY_CAP: Final = 0.1
"""Bias correction for χ² values that have been capped at their 95 % quantile.

Capping lowers their mean by 0.09 for one degree of freedom, and by 0.13 for five. One value is close enough for all.
"""
_STEPS: Final = 100
"""Maximum number of iterations for estimating the ratio of the true timing sigma to the specified one.

The estimate gains one digit of accuracy every few iterations.
"""


class Misfit(NamedTuple):
    """One fix's sum of squared residuals, in units of the specified variance, and its degrees of freedom."""

    squares: float
    degrees: float


@dataclass(frozen=True, slots=True)
class Residuals:
    """The residuals of one transmission.

    Attributes:
        arrivals: the timestamps that some position could explain.
        residuals_ns: their residuals at the fix.
        fix: the fix's longitude, latitude and height.
        prior: the path that the job describes.
        left_out: the receivers that the model did not believe.
        of_all: the misfit of all `arrivals`.
    """

    arrivals: Sequence[Arrival]
    residuals_ns: Sequence[float]
    fix: tuple[float, float, float]
    prior: PathPrior
    left_out: frozenset[str]
    of_all: Misfit

    @classmethod
    def of(cls, job: Arrivals, fix: Mapping[str, Any], pooled: Arrivals | None = None) -> Self | None:
        """Return a transmission's residuals, or None if a timestamp has no sigma.

        Args:
            fix: the JSON fields of the result.
            pooled: the job that was located in its place, if any.
        """
        if any(arrival.time_sigma_ns is None or not sigma_ns(arrival) for arrival in job.receivers):
            return None
        measured = {entry["id"]: entry["residual_ns"] for entry in fix.get("arrivals") or ()}
        measured = {name: residual_ns for name, residual_ns in measured.items() if residual_ns is not None}
        left_out = frozenset(entry["id"] for entry in fix["receivers_ignored"]).intersection(measured)
        if pooled is not None:
            measured = _before_pooling(measured, job, pooled)
        if left_out or pooled is not None:
            # Moving the transmitter changes a difference of arrivals by at most twice the time between the receivers.
            possible_ns = 2 * longest_baseline_ns(job.receivers)
            suspects = left_out if pooled is None else measured.keys()
            measured = {name: ns for name, ns in measured.items() if abs(ns) <= possible_ns or name not in suspects}
        arrivals = [arrival for arrival in job.receivers if arrival.id in measured]

        # Timestamps hash like their receivers, so they would all collide in the prior's cache.
        channels = tuple(range(len(job.receivers)))
        prior = path_prior.__wrapped__(tuple(job.receivers), channels, job.center_frequency, job.transmitter, None)
        path = fix.get("path") or {}
        height_m = prior.height_m if path.get("height_m") is None else path["height_m"]
        place = fix["position"]["longitude"], fix["position"]["latitude"], height_m
        of_all = _misfit(arrivals, measured, place, _spent_on_height(prior, path))
        residuals_ns = [measured[arrival.id] for arrival in arrivals]
        return cls(arrivals, residuals_ns, place, prior, left_out.intersection(measured), of_all)

    def least_squares_ns(self) -> Floats:
        """Return the residuals that a fit of all `arrivals` would leave, with no receiver left out."""
        residuals_ns: Floats = refit_matrix(self.arrivals, self.fix) @ self.residuals_ns
        return residuals_ns * np.array(list(map(sigma_ns, self.arrivals)), np.float64)

    def without(self, names: Container[str]) -> Misfit:
        """Return the misfit of all other receivers, whichever ones the model has left out."""
        residuals_ns = {arrival.id: ns for arrival, ns in zip(self.arrivals, self.residuals_ns, strict=True)}
        spent = len(self.arrivals) - FEWEST_RECEIVERS - self.of_all.degrees
        return _misfit([arrival for arrival in self.arrivals if arrival.id not in names], residuals_ns, self.fix, spent)


def sigma_ns(arrival: Arrival) -> float:
    """Return a timestamp's specified standard deviation, with its clock's."""
    return math.hypot(arrival.time_sigma_ns or 0.0, arrival.arrival_sigma_ns or 0.0)


def sigma_ratio(squares: Floats, degrees: Floats) -> float:
    """Estimate the ratio of the true sigma to the specified one from the misfits of several fixes."""
    cap = _chi_square_quantile(degrees, _NORMAL_95)
    expected = (degrees - _LOST_BY_CAP).sum()
    squared_ratio = float(np.median(squares / degrees))
    for _ in range(_STEPS):
        before, squared_ratio = squared_ratio, float(np.minimum(squares, cap * squared_ratio).sum() / expected)
        if math.isclose(before, squared_ratio, rel_tol=1e-6):
            break
    return math.sqrt(squared_ratio)


def are_consistent(squares: Floats, degrees: Floats) -> NDArray[np.bool_]:
    """Return which misfits pass the consistency test, which allows 1 % of false alarms."""
    return squares < _chi_square_quantile(degrees, _NORMAL_99)


def birge_factor(fix: Mapping[str, Any]) -> float:
    """Return the factor by which the model has scaled a fix's covariance: its reduced χ², if it is inconsistent."""
    used = {receiver["id"] for receiver in fix["receivers_used"]}
    squares = [
        (arrival["residual_ns"] / arrival["sigma_ns"]) ** 2
        for arrival in fix.get("arrivals") or ()
        if arrival["id"] in used and arrival.get("sigma_ns") and arrival["residual_ns"] is not None
    ]
    degrees = max(len(squares) - FEWEST_RECEIVERS, 1)
    return (
        1.0 if are_consistent(np.array(sum(squares)), np.array(degrees, np.float64)) else float(sum(squares) / degrees)
    )


def _chi_square_quantile(degrees: Floats, normal_quantile: float) -> Floats:
    """Convert a quantile of the normal distribution. The cube root of χ²/n is nearly normal (Wilson and Hilferty)."""
    variance = 2 / (9 * degrees)
    return np.asarray(degrees * (1 - variance + normal_quantile * np.sqrt(variance)) ** 3)


def _before_pooling(residuals_ns: Mapping[str, float], job: Arrivals, pooled: Arrivals) -> dict[str, float]:
    """Convert the residuals of pooled timestamps to those of one transmission's own, at the same position."""
    theirs = {arrival.id: arrival for arrival in pooled.receivers}
    return {
        own.id: residuals_ns[own.id]
        + (own.arrival_ns - theirs[own.id].arrival_ns)
        - ((own.time_error_ns or 0.0) - (theirs[own.id].time_error_ns or 0.0))
        for own in job.receivers
        if own.id in residuals_ns
    }


def _misfit(
    arrivals: Sequence[Arrival], residuals_ns: Mapping[str, float], fix: tuple[float, float, float], spent: float
) -> Misfit:
    """Return the misfit after a linearised refit of the position and the time of transmission."""
    if len(arrivals) <= FEWEST_RECEIVERS:
        return Misfit(0.0, 0.0)
    remaining = refit_matrix(arrivals, fix) @ [residuals_ns[arrival.id] for arrival in arrivals]
    return Misfit(float(remaining @ remaining), len(arrivals) - FEWEST_RECEIVERS - spent)


def refit_matrix(arrivals: Sequence[Arrival], fix: tuple[float, float, float]) -> Floats:
    """Return the matrix that turns errors in nanoseconds into residuals in sigmas, by least squares around the fix."""
    towards = east_north_up_m([arrival.geolocation.coordinates for arrival in arrivals], fix)
    towards /= np.maximum(np.linalg.norm(towards, axis=1, keepdims=True), np.finfo(float).tiny)
    return refit(towards[:, :2], np.eye(len(arrivals)), list(map(sigma_ns, arrivals))).residuals


def _spent_on_height(prior: PathPrior, path: Mapping[str, Any]) -> float:
    """Return the degrees of freedom, from 0 to 1, that a fix used to estimate the transmitter's height.

    This equals the fraction by which the fit reduced the height's prior variance.
    """
    if not path.get("height_sigma_m") or path["propagation"] == "ground":
        return 0.0
    if prior.propagation != path["propagation"]:  # The model has a prior of its own.
        return 1.0
    return max(0.0, 1 - float(path["height_sigma_m"] / prior.height_sigma_m) ** 2)
