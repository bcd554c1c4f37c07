"""Test roughly whether a set of timestamps could come from one transmitter. This is used only to group rows."""

import math
from collections.abc import Sequence
from typing import Final

import numpy as np
from numpy.typing import NDArray

from heimdall.inputs.timestamps.receptions import Reception
from heimdall.numerics.geo.paths import SPEED_IN_AIR_M_S, earth_centred_m
from heimdall.numerics.geo.rounding import STEPS_PER_SIGMA
from heimdall.numerics.geo.sites import coordinates_of
from heimdall.wire.time import NANOSECONDS

_UNKNOWNS: Final = 4
"""Number of unknowns in the fit: three coordinates and the time of transmission."""
_SIGMAS: Final = 3.0
_SHARE_OF_SPACING: Final = 0.02
"""Minimum residual tolerance, as a fraction of the receiver spacing, since the timing sigma may be unknown."""


def fits_one_position(receivers: Sequence[Reception], stamps_ns: Sequence[float]) -> bool:
    """Return whether one position explains the timestamps to within noise. With too few receivers, return False."""
    from scipy.optimize import least_squares  # noqa: PLC0415 - slow to import, and few tables need it

    if len(receivers) <= _UNKNOWNS:
        return False
    places_m = earth_centred_m(*coordinates_of(receiver["geolocation"] for receiver in receivers))
    places_ns = (places_m - places_m.mean(axis=0)) * NANOSECONDS / SPEED_IN_AIR_M_S
    delays_ns = np.subtract(stamps_ns, min(stamps_ns))
    distances_ns = np.sort(np.linalg.norm(places_ns[:, None] - places_ns, axis=2))
    spacing_ns = np.median(distances_ns[:, 1])
    sigma_ns = max(receiver.get("time_sigma_ns", 0.0) for receiver in receivers)
    if not np.any(delays_ns % 1):  # Rounding to whole nanoseconds matters in a room.
        sigma_ns = math.hypot(sigma_ns, 1 / STEPS_PER_SIGMA)
    allowed_ns = max(_SIGMAS * sigma_ns, _SHARE_OF_SPACING * spacing_ns)
    if not delays_ns.max() <= distances_ns.max() + 2 * allowed_ns:
        return False

    def residuals_ns(position_ns: NDArray[np.float64]) -> NDArray[np.float64]:
        sent_ns = delays_ns - np.linalg.norm(places_ns - position_ns, axis=1)
        return np.asarray(sent_ns - sent_ns.mean())

    # Start above the receivers: within their plane, the residuals do not change with height.
    upwards = places_m[0] / np.linalg.norm(places_m[0])
    fit = least_squares(residuals_ns, spacing_ns * upwards, method="lm")
    return bool(np.sum(fit.fun**2) <= (len(receivers) - _UNKNOWNS) * allowed_ns**2)
