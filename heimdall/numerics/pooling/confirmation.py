"""Check pooled timestamps that no second packet confirms against the position that the other receivers give.

Without this, one bad reception by a rare receiver would spoil every fix until its packet leaves the window. A rough fit
on a plane is enough, because a timestamp that fails by mistake only costs a little accuracy.
"""

from collections.abc import Sequence
from typing import Final

import numpy as np
from numpy.typing import NDArray

from heimdall.numerics.geo.paths import METRES_PER_NS
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS, east_north_up_m
from heimdall.numerics.pooling.fit import Floats, PooledTimes
from heimdall.wire.geo import Point

Mask = NDArray[np.bool_]

_AGREEING_SIGMAS: Final = 3.0
"""Largest deviation from the predicted time of arrival. Noise exceeds it in 3 of 1,000 cases."""
_PRIOR_RADII: Final = 2.0
"""Sigma of the prior on the position, in network radii. It keeps a poor geometry from excusing every timestamp."""
_MOST_STEPS: Final = 8
_TINY: Final = 1e-9


def usable(times: PooledTimes, places: Sequence[Point], latest: Sequence[str]) -> list[int]:
    """Return the indices of the receivers that were heard repeatedly or in the latest packet, or that agree with those.

    Args:
        places: the position of each receiver of `times`.
        latest: the receivers of the latest packet.
    """
    is_sure = (times.counts > 1) | np.array([name in latest for name in times.ids])
    if is_sure.all() or is_sure.sum() < FEWEST_RECEIVERS:
        return list(range(len(places)))
    sites_ns = east_north_up_m([place.coordinates for place in places], places[0].coordinates)[:, :2] / METRES_PER_NS
    sites_ns -= sites_ns[is_sure].mean(axis=0)
    agrees = _deviations(sites_ns, times.times_ns, times.sigmas_ns, is_sure) < _AGREEING_SIGMAS
    return list(np.flatnonzero(is_sure | agrees).tolist())


def _deviations(sites_ns: Floats, times_ns: Floats, sigmas_ns: Floats, is_sure: Mask) -> Floats:
    """Fit a position and a time to the sure receivers, and return every receiver's deviation from that, in sigmas."""
    radius_ns = max(float(np.hypot(*sites_ns.T).max()), _TINY)
    prior, weights = np.array([1.0, 1.0, 0.0]) / (_PRIOR_RADII * radius_ns) ** 2, is_sure / sigmas_ns**2
    state, slopes = np.array([0.0, 0.0, times_ns[is_sure].min()]), np.ones((len(times_ns), 3))
    for _ in range(_MOST_STEPS):
        away_ns = state[:2] - sites_ns
        lengths_ns = np.maximum(np.hypot(*away_ns.T), _TINY)
        slopes[:, :2], errors_ns = away_ns / lengths_ns[:, np.newaxis], times_ns - lengths_ns - state[2]
        weighted = slopes.T * weights
        covariance = np.linalg.inv(weighted @ slopes * (1 + _TINY * np.eye(3)) + np.diag(prior))
        gradient = weighted @ errors_ns - prior * state
        step = covariance @ gradient
        if step @ gradient < 1:  # Within a sigma, the rest of the way is linear.
            break
        state += step * min(1.0, radius_ns / 2 / max(float(np.hypot(*step[:2])), _TINY))
    variances_ns2 = sigmas_ns**2 + np.vecdot(slopes @ covariance, slopes)
    return np.asarray(np.abs(errors_ns - slopes @ step) / np.sqrt(variances_ns2))
