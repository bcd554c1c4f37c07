"""Test roughly whether a set of timestamps could come from one transmitter. This is used only to group rows."""

import math
from collections.abc import Iterator, Sequence
from typing import Final

import numpy as np

from heimdall.inputs.timestamps.receptions import Reception
from heimdall.numerics.geo.paths import SPEED_IN_AIR_M_S, earth_centred_m
from heimdall.numerics.geo.position_fit import Floats, refit
from heimdall.numerics.geo.rounding import STEPS_PER_SIGMA
from heimdall.numerics.geo.sites import coordinates_of
from heimdall.wire.time import NANOSECONDS

_UNKNOWNS: Final = 4
"""Number of unknowns in the fit: three coordinates and the time of transmission."""
_SIGMAS: Final = 3.0
_SHARE_OF_SPACING: Final = 0.02
"""Minimum residual tolerance, as a fraction of the receiver spacing, since the timing sigma may be unknown."""
_STEPS: Final = 100
"""Steps after which the fit gives up. A transmitter far outside the network needs the most."""
_FIRST_DAMPING: Final = 0.1
"""Weight that holds the first step back, relative to one timestamp's. With less, it can leap to a false minimum."""
_DAMPING_FACTOR: Final = 3.0
"""Factor by which the damping falls after a step that helps, and rises after one that does not."""
_CONVERGED: Final = 1e-7
"""Expected fall of the squared residuals, as a share of them, at which the fit ends. Its valleys can be very flat."""
_NEAREST_NS: Final = 1e-6
"""Shortest path, so that a position on top of a receiver still has a direction to it."""


def fits_one_position(receivers: Sequence[Reception], stamps_ns: Sequence[float]) -> bool:
    """Return whether one position explains the timestamps to within noise. With too few receivers, return False."""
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

    # Start above the receivers: within their plane, the residuals do not change with height.
    upwards = places_m[0] / np.linalg.norm(places_m[0])
    allowed_ns2 = (len(receivers) - _UNKNOWNS) * allowed_ns**2
    return any(squares <= allowed_ns2 for squares in _squared_residuals(places_ns, delays_ns, spacing_ns * upwards))


def _squared_residuals(places_ns: Floats, delays_ns: Floats, position_ns: Floats) -> Iterator[float]:
    """Move a position to the best one (Levenberg-Marquardt), and yield the sum of its squared residuals as it falls."""

    def linearised(at_ns: Floats) -> tuple[Floats, Floats]:
        lengths_ns = np.maximum(np.linalg.norm(places_ns - at_ns, axis=1), _NEAREST_NS)
        errors_ns = delays_ns - lengths_ns
        return (places_ns - at_ns) / lengths_ns[:, np.newaxis], errors_ns - errors_ns.mean()

    damping, (towards, errors_ns) = _FIRST_DAMPING, linearised(position_ns)
    for _ in range(_STEPS):
        yield (squares := float(errors_ns @ errors_ns))
        shift_ns, expected_ns = refit(towards, errors_ns, damping=damping)
        if expected_ns @ expected_ns >= (1 - _CONVERGED) * squares:
            return
        moved_towards, moved_errors_ns = linearised(position_ns + shift_ns)
        if moved_errors_ns @ moved_errors_ns < squares:
            position_ns, towards, errors_ns = position_ns + shift_ns, moved_towards, moved_errors_ns
            damping /= _DAMPING_FACTOR
        else:
            damping *= _DAMPING_FACTOR
