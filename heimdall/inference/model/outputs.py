"""Read positions and covariances from a graph's raw outputs, as the model contract specifies.

Items are read one by one with Python floats. At the batch sizes in use, this is no slower than vectorised numpy.
"""

import math
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple, assert_never

import numpy as np
from numpy.typing import NDArray

from heimdall.inference.contract.document import CORRELATED_KINDS, EASTWARDS, ModelContract, Position, Uncertainty
from heimdall.numerics.geo.ellipse import Covariance, is_positive_definite
from heimdall.numerics.geo.wgs84 import (
    POLE_DEG,
    degree_lengths_m,
    destination,
    plane_to_wgs84,
    wgs84_to_enu,
    wrap_longitude,
)

Outputs = Mapping[str, NDArray[np.generic]]

FARTHEST_M: Final = 2.01e7
"""Upper bound on the distance between two points on Earth, and therefore between a fix and its origin.

Half the circumference is 20,004 km along a meridian, and 20,038 km along the equator.
"""
NOT_FINITE: Final = "the model's position is not finite"
LARGER_THAN_EARTH: Final = f"the model's uncertainty is larger than the Earth ({FARTHEST_M:g} m)"
_MAX_EXPONENT: Final = math.log(sys.float_info.max)


class Estimate(NamedTuple):
    """One position in degrees on WGS84, with its covariance, and the model's confidence in 0..1 if it states one."""

    latitude_deg: float
    longitude_deg: float
    covariance_m2: Covariance
    confidence: float | None


@dataclass(frozen=True, slots=True)
class Estimates:
    """The position estimates of a batch.

    Attributes:
        items: the estimate of each item, including invalid ones.
        faults: for each item, the reason why its estimate is invalid, or None if it is valid.
    """

    items: Sequence[Estimate]
    faults: tuple[str | None, ...]

    @property
    def latitude_deg(self) -> NDArray[np.float64]:
        """The estimated latitude of each batch item, in degrees."""
        return np.array([fix.latitude_deg for fix in self.items])

    @property
    def longitude_deg(self) -> NDArray[np.float64]:
        """The estimated longitude of each batch item, in degrees."""
        return np.array([fix.longitude_deg for fix in self.items])

    @property
    def covariance_m2(self) -> NDArray[np.float64]:
        """The position covariance of each batch item in square metres, with shape (batch, 2, 2)."""
        return np.array([fix.covariance_m2 for fix in self.items])


def read_outputs(contract: ModelContract, outputs: Outputs, origins: Sequence[tuple[float, float] | None]) -> Estimates:
    """Read the raw outputs of a batch.

    Args:
        outputs: name → (B, …) arrays.
        origins: per item, (latitude, longitude) of the origin; None for absolute positions.

    Returns:
        One fix per item, with a fault if it is not valid.

    Raises:
        ValueError: an output has the wrong number of components per item.
    """
    n_items, position, uncertainty = len(origins), contract.position, contract.uncertainty
    places = np.asarray(outputs[position.output], np.float64).reshape(n_items, 2).tolist()
    spreads: Sequence[Sequence[float]] = [()] * n_items
    if uncertainty.output is not None:
        spreads = np.asarray(outputs[uncertainty.output], np.float64).reshape(n_items, -1).tolist()
        check_components(contract, len(spreads[0]))
    confidences: Sequence[float | None] = [None] * n_items
    if contract.confidence is not None:
        confidences = np.asarray(outputs[contract.confidence.output], np.float64).reshape(n_items).tolist()
    fixes = []
    for place, spread, confidence, origin in zip(places, spreads, confidences, origins, strict=True):
        latitude, longitude = _position(position, place, origin or (0.0, 0.0))
        fixes.append(Estimate(latitude, longitude, _covariance(position, uncertainty, spread, latitude), confidence))
    return Estimates(fixes, tuple(map(_fault, places, fixes, strict=True)))


def read_second_position(contract: ModelContract, row: Outputs, origin: tuple[float, float] | None) -> Estimate | None:
    """Read the alternative position from one item's outputs. Return None if it is absent or invalid."""
    raw = row[contract.details.second_position or ""].ravel().tolist()
    if not any(raw):
        return None
    latitude, longitude = _position(contract.position, raw[:2], origin or (0.0, 0.0))
    second = Estimate(
        latitude, longitude, _covariance(contract.position, contract.uncertainty, raw[2:], latitude), None
    )
    return None if _fault(raw[:2], second) else second


def _position(position: Position, raw: Sequence[float], origin: tuple[float, float]) -> tuple[float, float]:
    """Convert a raw position output to latitude and longitude. An impossible distance gives NaN."""
    scale, offset = position.scale, position.offset
    east, north = raw[0] * scale[0] + offset[0], raw[1] * scale[1] + offset[1]
    if position.axes[0] not in EASTWARDS:
        east, north = north, east
    if position.frame == "wgs84_deg":
        return north, wrap_longitude(east)
    if position.frame == "delta_deg":
        return origin[0] + north, wrap_longitude(origin[1] + east)
    if not math.hypot(east, north) <= FARTHEST_M:  # Longer geodesics wrap around, so any number would look valid.
        return math.nan, math.nan
    if position.metres_per_degree is None:
        return destination(*origin, east, north)
    return plane_to_wgs84(*origin, east, north, position.metres_per_degree)


def position_output(
    position: Position, latitude_deg: float, longitude_deg: float, origin: tuple[float, float] | None
) -> tuple[float, float]:
    """Return the raw position output that is read as the given position. This is the inverse of `_position`."""
    origin_latitude, origin_longitude = origin or (0.0, 0.0)
    north, east = latitude_deg - origin_latitude, wrap_longitude(longitude_deg - origin_longitude)
    if position.frame == "enu_m" and position.metres_per_degree is None:
        east, north = map(float, wgs84_to_enu(origin_latitude, origin_longitude, latitude_deg, longitude_deg))
    elif position.frame == "enu_m" and position.metres_per_degree is not None:
        north, east = north * position.metres_per_degree[0], east * position.metres_per_degree[1]
    first, second = (east, north) if position.axes[0] in EASTWARDS else (north, east)
    return (first - position.offset[0]) / position.scale[0], (second - position.offset[1]) / position.scale[1]


def _covariance(position: Position, uncertainty: Uncertainty, raw: Sequence[float], latitude_deg: float) -> Covariance:
    if uncertainty.sigma_m is not None:
        sigma_m = uncertainty.sigma_m * uncertainty.scale
        return (sigma_m * sigma_m, 0.0), (0.0, sigma_m * sigma_m)
    ee, en, nn = _raw_covariance(uncertainty, raw)
    if (uncertainty.axes or position.axes)[0] not in EASTWARDS:
        ee, nn = nn, ee
    east, north = (1.0, 1.0) if uncertainty.unit else position.scale
    if position.axes[0] not in EASTWARDS:
        east, north = north, east
    north_m, east_m = _metres(position, uncertainty.unit or position.unit, latitude_deg)
    east, north = east * uncertainty.scale * east_m, north * uncertainty.scale * north_m
    en = en * (east * north) + 0.0  # Adding 0 turns -0.0, which JSON would show, into 0.0.
    return (ee * (east * east), en), (en, nn * (north * north))


def _metres(position: Position, unit: str, latitude_deg: float) -> tuple[float, float]:
    """Return the length in metres of one output unit, northwards and eastwards."""
    if unit == "m":
        return 1.0, 1.0
    if position.metres_per_degree is not None:
        return position.metres_per_degree
    return degree_lengths_m(latitude_deg if abs(latitude_deg) <= POLE_DEG else 0.0)  # Else a fault anyway.


def _raw_covariance(uncertainty: Uncertainty, raw: Sequence[float]) -> tuple[float, float, float]:
    """Convert a raw uncertainty output to (variance 1, covariance, variance 2), in the contract's axes and units.

    Squares are written as products, because `**` raises an exception on overflow.
    """
    assert uncertainty.kind != "constant", "it has no output"
    first, last = raw[0], raw[-1]
    match uncertainty.kind:
        case "cholesky":
            return first * first, first * raw[1], raw[1] * raw[1] + last * last
        case "sigma_rho":
            return first * first, first * raw[1] * last, raw[1] * raw[1]
        case "sigma_angle":
            return _rotated(
                first * first, raw[1] * raw[1], math.radians(last) if uncertainty.angle_unit == "deg" else last
            )
        case "sigma":
            first, last = first * first, last * last
        case "log_variance":
            first, last = (math.inf if value > _MAX_EXPONENT else math.exp(value) for value in (first, last))
        case "variance":
            pass
        case unknown:
            assert_never(unknown)
    return (first / 2, 0.0, last / 2) if uncertainty.of == "total" else (first, 0.0, last)


def _rotated(along: float, across: float, angle_rad: float) -> tuple[float, float, float]:
    """Return the three distinct entries of R diag(along, across) Rᵀ, where R rotates by `angle_rad`."""
    cos, sin = (math.cos(angle_rad), math.sin(angle_rad)) if math.isfinite(angle_rad) else (math.nan, math.nan)
    return along * cos * cos + across * sin * sin, (along - across) * cos * sin, along * sin * sin + across * cos * cos


def expected_components(contract: ModelContract) -> tuple[int, ...]:
    """Return the allowed numbers of values per item in the model's uncertainty output."""
    if contract.uncertainty.output is None:
        return (0,)
    return (3,) if contract.uncertainty.kind in CORRELATED_KINDS else (1, 2)


def check_components(contract: ModelContract, found: int) -> None:
    """Check the number of components of the uncertainty output.

    Raises:
        ValueError: it is not one that the kind allows.
    """
    allowed = expected_components(contract)
    if found not in allowed:
        raise ValueError(
            f"output {contract.uncertainty.output!r} has {found} components, but the kind {contract.uncertainty.kind} "
            f"needs {' or '.join(map(str, allowed))}"
        )


def _fault(raw: Sequence[float], fix: Estimate) -> str | None:
    """Return the reason why a fix is invalid, or None if it is valid."""
    latitude, longitude, covariance, confidence = fix
    if not (math.isfinite(latitude) and math.isfinite(longitude)):
        far = all(map(math.isfinite, raw))
        return "the model's position is impossibly far from its origin" if far else NOT_FINITE
    if abs(latitude) > POLE_DEG:
        return f"the model's position has an invalid latitude, {latitude:g}"
    if not is_positive_definite(covariance):
        return "the model's covariance is not positive definite"
    if covariance[0][0] + covariance[1][1] > FARTHEST_M * FARTHEST_M:
        return LARGER_THAN_EARTH
    return None if confidence is None or 0 <= confidence <= 1 else "the model's confidence is not within 0..1"
