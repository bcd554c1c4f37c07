"""Baseline that fits a position to times of arrival with `scipy.optimize.least_squares`, as a user might."""

import math
from typing import Final

import numpy as np
from numpy.typing import NDArray
from scipy.optimize import least_squares

from heimdall.numerics.geo.paths import ECCENTRICITY_SQUARED, SEMI_MAJOR_AXIS_M, SPEED_IN_AIR_M_S, earth_centred_m

Floats = NDArray[np.float64]

_M_PER_NS: Final = SPEED_IN_AIR_M_S / 1e9


def fit(
    places: Floats, stamps_ns: Floats, sigma_ns: float, height_m: float, height_sigma_m: float
) -> tuple[float, float]:
    """Fit latitude and longitude to timestamps. `places` (n, 3) has each receiver's latitude, longitude and height."""
    sites_m, ranges_m = earth_centred_m(*places.T), (stamps_ns - stamps_ns.min()) * _M_PER_NS

    def residuals(unknown: Floats) -> Floats:
        latitude, longitude, height, sent_m = unknown
        misfit_m = np.linalg.norm(sites_m - _point_m(latitude, longitude, height), axis=1) + sent_m - ranges_m
        return np.append(misfit_m / (sigma_ns * _M_PER_NS), (height - height_m) / height_sigma_m)

    found = least_squares(residuals, [*places[:, :2].mean(axis=0), height_m, 0.0], x_scale="jac").x
    return found[0], found[1]


def _point_m(latitude_deg: float, longitude_deg: float, height_m: float) -> tuple[float, float, float]:
    """Convert one position to ECEF. Plain floats are much faster than numpy here, which keeps the comparison fair."""
    latitude, longitude = math.radians(latitude_deg), math.radians(longitude_deg)
    radius_m = SEMI_MAJOR_AXIS_M / math.sqrt(1 - ECCENTRICITY_SQUARED * math.sin(latitude) ** 2)
    axial_m = (radius_m + height_m) * math.cos(latitude)
    polar_m = (radius_m * (1 - ECCENTRICITY_SQUARED) + height_m) * math.sin(latitude)
    return axial_m * math.cos(longitude), axial_m * math.sin(longitude), polar_m
