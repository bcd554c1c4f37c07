"""Inflate the covariance of a sky-wave fix to allow for multiple hops and varying reflection heights.

The solver assumes one hop at one height (docs/methods.md, "Solver"). With few receivers, the arrivals rarely reveal an
extra hop, since another position and height explain it equally well. The position is therefore kept, and its covariance
grows by the effect that other heights and modes would have.
"""

import math
from collections.abc import Sequence
from typing import Final

import numpy as np
from numpy.typing import ArrayLike, NDArray

from heimdall.inference.features.propagation import MAX_PRIOR_M, SKY_SIGMA_M, PathPrior
from heimdall.inference.model.outputs import Estimate
from heimdall.numerics.geo.paths import MEAN_RADIUS_M, Place, path_length_m
from heimdall.numerics.geo.wgs84 import enu_to_wgs84
from heimdall.wire.geo import Receiver

_LOWEST_ELEVATION: Final = math.radians(10)
"""Lowest take-off angle at which a sky wave is assumed to arrive in a single hop.

Most antennas radiate poorly at lower angles, so a path with several steeper hops may be stronger. This angle
corresponds to a hop of 2,000 km via the F layer, or 950 km via the E layer.
"""
_CHANCE: Final = 0.5
"""Probability that a sky wave took several hops, if its path is too long for a single hop to be certain.

The value is one half because neither case is known to be more likely.
"""
_HEIGHT_SHARE: Final = 30 / 260
"""Relative variation of the virtual reflection height between paths: 30 km for the F layer at 260 km.

The height depends on the elevation angle, the local time and the latitude. It varies less for a lower layer.
"""
_FURTHER_HOP: Final = 11
"""Exponent n in the probability that a two-hop sky wave is stronger than the one-hop wave.

That probability is modelled as (one-hop path length / two-hop path length)^n, and n was fitted to rays traced through a
model ionosphere. The probability is 25 % at a distance of 1,600 km. It is only 1 % at 550 km, where the two-hop path is
much longer.
"""
_E_LAYER: Final = 0.05
"""Probability that a sky wave is reflected by the E layer."""
_NOTICED: Final = 9.0
"""The χ² of the timing residuals at which an unexpected propagation mode has a 50 % chance of being detected.

The value corresponds to a residual of three standard deviations.
"""
_E_LAYER_M: Final = 110e3
_STEP_M: Final = 1e3
"""Finite-difference step for the derivatives of the path lengths. It is small compared with the paths."""


def hop_counts(fix: Estimate, prior: PathPrior, receivers: Sequence[Receiver]) -> NDArray[np.float64]:
    """Return, for each receiver, the fewest hops that keep the take-off angle above the minimum."""
    # The triangle of transmitter, reflection and the Earth's centre, by the law of sines.
    at_reflection = math.asin(MEAN_RADIUS_M * math.cos(_LOWEST_ELEVATION) / (MEAN_RADIUS_M + prior.height_m))
    longest_hop_m = 2 * MEAN_RADIUS_M * (math.pi / 2 - _LOWEST_ELEVATION - at_reflection)
    ground_m = path_length_m((fix.latitude_deg, fix.longitude_deg, 0.0), _places(receivers))
    return np.asarray(ground_m // longest_hop_m + 1)


def allowing_for_hops(fix: Estimate, prior: PathPrior, receivers: Sequence[Receiver]) -> Estimate:
    """Return a sky-wave fix with its covariance inflated for other reflection heights, layers and hop counts."""
    hops, places = hop_counts(fix, prior, receivers), _places(receivers)
    # The fix, then a step from it towards east, north and up.
    east_m, north_m, up_m = (_STEP_M * np.eye(3, 4, 1))[..., np.newaxis]
    tried = (*enu_to_wgs84(fix.latitude_deg, fix.longitude_deg, east_m, north_m), prior.height_m + up_m)
    one_hop_m, *stepped_m = path_length_m(tried, places, "sky")
    slopes = (np.array(stepped_m) - one_hop_m) / _STEP_M

    of_height_m2 = np.maximum(np.square(_HEIGHT_SHARE * prior.height_m * slopes[2]), SKY_SIGMA_M**2)

    # The solver's gain: how far the fix moves for each metre of a path. The ionosphere gives all the same weight.
    slopes -= slopes.mean(axis=1, keepdims=True)
    priors = np.diag(np.square(SKY_SIGMA_M / np.array([MAX_PRIOR_M, MAX_PRIOR_M, prior.height_sigma_m])))
    gain = np.linalg.solve(slopes @ slopes.T + priors, slopes)
    in_residual = 1 - 1 / len(receivers) - (gain * slopes).sum(axis=0)

    def longer_m2(height_m: float, count: ArrayLike) -> NDArray[np.float64]:
        return np.asarray((path_length_m((*fix[:2], height_m), places, "sky", count) - one_hop_m) ** 2)

    def unnoticed_m2(chance: NDArray[np.float64] | float, square_m2: NDArray[np.float64]) -> NDArray[np.float64]:
        """Return the path-length variance to add for a propagation mode that the solver may have missed.

        The mode has the probability `chance`, and causes the squared path error `square_m2`. Their product is reduced
        if that error would show in the residuals. In that case, the solver has usually already widened the covariance
        or excluded the receiver.
        """
        return np.asarray(chance * square_m2 / (1 + in_residual * square_m2 / (_NOTICED * of_height_m2)))

    further_m2 = longer_m2(prior.height_m, np.maximum(hops, 2))
    of_further = (one_hop_m / (one_hop_m + np.sqrt(further_m2))) ** _FURTHER_HOP
    variances_m2 = (
        (of_height_m2 - SKY_SIGMA_M**2)
        + np.where(hops > 1, _CHANCE * further_m2, unnoticed_m2(of_further, further_m2))
        + unnoticed_m2(_E_LAYER, longer_m2(min(prior.height_m, _E_LAYER_M), 1))
    )
    (ee, en), (_, nn) = (np.array(fix.covariance_m2) + gain[:2] * variances_m2 @ gain[:2].T).tolist()
    return fix._replace(covariance_m2=((ee, en), (en, nn)))


def _places(receivers: Sequence[Receiver]) -> Place:
    return (
        [receiver.geolocation.latitude for receiver in receivers],
        [receiver.geolocation.longitude for receiver in receivers],
        0.0,
    )
