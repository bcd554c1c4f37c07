"""Notice from a fix that the receivers' latitudes and longitudes have been swapped."""

from typing import Final

import numpy as np
from numpy.typing import NDArray

from heimdall.numerics.geo.paths import METRES_PER_NS, path_length_m
from heimdall.numerics.geo.position_fit import refit
from heimdall.numerics.geo.receiver_geometry import directions
from heimdall.numerics.geo.wgs84 import degree_lengths_m
from heimdall.output.places import Position, surface
from heimdall.wire.result import Fix

_POLE_DEG: Final = 90.0
_ADVICE: Final = "check whether the latitudes and longitudes are swapped (GeoJSON and SigMF put longitude first)"
_FEWEST_ARRIVALS: Final = 5
"""Two more than the unknowns. With only one to spare, the wrong order fits well by chance too often."""
_FAR_BETTER: Final = 5.0
"""Factor by which swapping must reduce the residuals. A faulty receiver leaves them about the same in both orders."""
_STEPS: Final = 8
"""Gauss-Newton steps. They start close to the best position, and converge in three or four."""


def swap_hint(fix: Fix) -> str | None:
    """Return a hint if the receivers' latitudes and longitudes seem to have been swapped.

    A swap is suspected if at least half the receivers are at sea, and none would be after swapping. It is also
    suspected if the receivers disagree, but would agree after swapping.
    """
    positions = [
        (receiver.geolocation.latitude, receiver.geolocation.longitude)
        for receiver in fix.receivers_used
        if receiver.geolocation
    ]
    if fix.local_position or not positions or any(abs(longitude) > _POLE_DEG for _, longitude in positions):
        return None
    at_sea = sum(surface(at) == "sea" for at in positions)
    if 2 * at_sea >= len(positions) and not any(surface(at[::-1]) == "sea" for at in positions):
        return f"{at_sea} of {len(positions)} receivers are at sea: {_ADVICE}"
    if "inconsistent" in fix.flags and _agree_when_swapped(fix):
        return f"the times of arrival would fit if the receivers' coordinates were in the other order: {_ADVICE}"
    return None


def _agree_when_swapped(fix: Fix) -> bool:
    arrivals = [arrival for arrival in fix.arrivals or () if arrival.heard and arrival.delay_ns is not None]
    if len(arrivals) < _FEWEST_ARRIVALS:
        return False
    positions = np.array([(arrival.geolocation.latitude, arrival.geolocation.longitude) for arrival in arrivals])
    ranges_m = np.array([arrival.delay_ns for arrival in arrivals]) * METRES_PER_NS
    start = (fix.position.latitude, fix.position.longitude)
    return _FAR_BETTER * _misfit_m(positions[:, ::-1], ranges_m, start[::-1]) < _misfit_m(positions, ranges_m, start)


def _misfit_m(positions: NDArray[np.float64], ranges_m: NDArray[np.float64], start: Position) -> float:
    """Fit a position on the ground to ranges with a common offset, and return the smallest RMS residual reached."""
    (latitude, longitude), least_m = start, np.inf
    for _ in range(_STEPS):
        if abs(latitude) >= _POLE_DEG:
            break
        residuals_m = ranges_m - path_length_m((latitude, longitude, 0), (positions[:, 0], positions[:, 1], 0))
        least_m = min(least_m, float(residuals_m.std()))
        east_m, north_m = refit(directions(latitude, longitude, positions.tolist()), residuals_m).shift
        north_per_degree_m, east_per_degree_m = degree_lengths_m(latitude)
        latitude, longitude = latitude + north_m / north_per_degree_m, longitude + east_m / east_per_degree_m
    return least_m
