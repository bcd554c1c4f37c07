"""Fit the positions of many transmissions, together with delays of the receivers that they all share.

Transmission k, sent from x_k at an unknown time t_k, reaches receiver r at

    range_kr = t_k + |x_k - site_r| + delays_kr·θ

Times are lengths, in metres. Gauss-Newton steps eliminate each transmission's own unknowns from the equations for the
shared parameters θ (the Schur complement), so the work grows only linearly with the number of transmissions.
"""

from dataclasses import dataclass
from typing import Final, NamedTuple

import numpy as np

from heimdall.inputs.calibration.variances import Floats

OWN_UNKNOWNS: Final = 3
"""Degrees of freedom that each transmission uses: east, north and time. Its height has a prior."""
_MOST_STEPS: Final = 16
"""Fits that can explain the ranges converge in about eight steps."""
_SETTLED: Final = 0.01
"""Relative change of the median misfit at which a fit ends."""
_STEP_SHARE: Final = 0.5
"""Longest step, as a share of the distance to the farthest receiver. The linearisation is not valid beyond that."""
_OUTLIER_MISFIT: Final = 9.0
"""Misfit, as a multiple of the median, at which a transmission has half its weight: three times the usual residual."""
_RIDGE: Final = 1e-6
"""Relative diagonal loading, for the combinations of parameters that the ranges do not determine."""
_TINY: Final = 1e-12


@dataclass(frozen=True, slots=True)
class Ranges:
    """K transmissions at N receivers, in metres east, north and up.

    Attributes:
        sites_m: the receivers' positions, (N, 3).
        ranges_m: the times of arrival, (K, N).
        precision: their inverse variances, or 0 where a receiver has none, (K, N).
        expected_m: the mean of the prior on each transmission's position, (K, 3).
        prior_sigmas_m: its standard deviations, (K, 3) or (3,).
    """

    sites_m: Floats
    ranges_m: Floats
    precision: Floats
    expected_m: Floats
    prior_sigmas_m: Floats

    @property
    def degrees(self) -> Floats:
        """Each transmission's degrees of freedom."""
        return np.asarray(np.count_nonzero(self.precision, axis=1) - OWN_UNKNOWNS, np.float64)


class JointFit(NamedTuple):
    """The result of a fit.

    Attributes:
        squares: each transmission's χ².
    """

    parameters: Floats
    positions_m: Floats
    squares: Floats


def fit_jointly(ranges: Ranges, delays: Floats, parameters: Floats | None = None) -> JointFit:
    """Fit from the expected positions, and return the best state that was reached.

    Args:
        delays: the effect of P shared parameters on the ranges, (K, N, P).
        parameters: their starting values. The default is zeros.
    """
    positions_m = ranges.expected_m
    parameters = np.zeros(delays.shape[-1]) if parameters is None else parameters
    reached: list[tuple[float, JointFit]] = []
    for _ in range(_MOST_STEPS):
        fit, positions_m, parameters = _step(ranges, delays, positions_m, parameters)
        misfit = float(np.median(fit.squares / ranges.degrees))
        reached.append((misfit, fit))
        if len(reached) > 1 and abs(reached[-2][0] - misfit) <= _SETTLED * misfit:
            break
    return min(reached, key=lambda state: state[0])[1]


def _step(ranges: Ranges, delays: Floats, positions_m: Floats, parameters: Floats) -> tuple[JointFit, Floats, Floats]:
    """Return the fit at the given state, and the positions and parameters after one Gauss-Newton step."""
    away_m = positions_m[:, np.newaxis] - ranges.sites_m
    lengths_m = np.maximum(np.linalg.norm(away_m, axis=2), _TINY)
    own = away_m / lengths_m[..., np.newaxis]
    errors_m = ranges.ranges_m - lengths_m - delays @ parameters

    # Subtracting each transmission's weighted mean eliminates its time. Its prior adds three rows.
    rows = np.concatenate([own, delays, errors_m[..., np.newaxis]], axis=2)
    rows -= (ranges.precision / ranges.precision.sum(axis=1, keepdims=True))[:, np.newaxis] @ rows
    rows *= np.sqrt(ranges.precision)[..., np.newaxis]
    priors = np.zeros((len(rows), 3, rows.shape[2]))
    priors[..., :3], priors[..., -1] = np.eye(3), ranges.expected_m - positions_m
    rows = np.concatenate([rows, priors / ranges.prior_sigmas_m[..., np.newaxis]], axis=1)
    squares = np.square(rows[..., -1]).sum(axis=1)

    # What remains of the other columns once each position has absorbed what it can.
    own, others = rows[..., :3], rows[..., 3:]
    information = own.mT @ own * (1 + _TINY * np.eye(3))
    absorbed = np.linalg.solve(information, own.mT @ others)
    remaining = others - own @ absorbed
    misfits = np.square(remaining[..., -1]).sum(axis=1) / ranges.degrees
    weights = 1 / (1 + misfits / (_OUTLIER_MISFIT * np.median(misfits) + _TINY))
    remaining = (remaining * np.sqrt(weights)[:, np.newaxis, np.newaxis]).reshape(-1, remaining.shape[2])
    products = remaining.T @ remaining
    normal, gradient = products[:-1, :-1], products[:-1, -1]
    # The loading is relative to the columns before the elimination, of which only rounding errors may remain.
    inverse = np.linalg.inv(normal + np.diag(_RIDGE * np.square(others[..., :-1]).sum(axis=(0, 1)) + _TINY))

    longest_m = _STEP_SHARE * np.where(ranges.precision > 0, lengths_m, 0.0).max(axis=1)
    change = inverse @ gradient
    steps_m = absorbed[..., -1] - absorbed[..., :-1] @ change
    steps_m /= np.maximum(1.0, np.linalg.norm(steps_m, axis=1) / longest_m)[:, np.newaxis]
    return JointFit(parameters, positions_m, squares), positions_m + steps_m, parameters + change
