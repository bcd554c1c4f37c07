"""Decide whether a transmitter that states no height may be in the air, although its receivers agree."""

import math
from collections.abc import Iterator
from itertools import compress
from operator import mul
from typing import Final

from heimdall.inference.features.propagation import is_aeronautical
from heimdall.inference.model.outputs import Estimate
from heimdall.inference.quality.evidence import Evidence
from heimdall.numerics.geo.paths import METRES_PER_NS
from heimdall.numerics.geo.receiver_geometry import unit_vectors
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from heimdall.numerics.geo.wgs84 import flat_distance_m
from heimdall.wire.warnings import WarningCode

_FEWEST_FOR_HEIGHT: Final = FEWEST_RECEIVERS + 2
"""With one spare receiver, a height explains any residual of one sign, so it proves nothing."""
_CLEARLY_BETTER: Final = 4.0
"""Fall of χ² from which a height fits clearly better. That befalls 2 % of the transmitters on the ground."""
_FLIGHT_RADII, _USUAL_FLIGHT_M = 0.3, 6000.0
"""Mean and sigma of an unstated height in the air: a share of the network's radius, and at most half an airliner's."""
_STATE_IT: Final = "state its height, or set the propagation to `ground`"


def flight_m(radius_m: float) -> float:
    """Return the mean and the sigma of the height that is tried above a network of this radius."""
    return min(_FLIGHT_RADII * radius_m, _USUAL_FLIGHT_M)


def flight_warnings(evidence: Evidence, fix: Estimate, *, is_inconsistent: bool) -> Iterator[tuple[WarningCode, str]]:
    """Yield a warning if the frequency or the residuals suggest a height. An inconsistent fix tries one anyway."""
    prior = evidence.prior
    if prior.stated or prior.propagation == "sky" or not evidence.model.plan.uses_path:
        return
    if is_aeronautical(evidence.job.center_frequency_hz, prior.baseline_m):
        yield WarningCode.HEIGHT_UNKNOWN, f"the frequency is aeronautical, so the transmitter may fly: {_STATE_IT}"
    elif not is_inconsistent and _gain_by_height(evidence, fix) > _CLEARLY_BETTER:
        yield WarningCode.HEIGHT_UNKNOWN, f"the times of arrival fit a transmitter in the air better: {_STATE_IT}"


def _gain_by_height(evidence: Evidence, fix: Estimate) -> float:
    """Return by how much χ² falls if the transmitter may rise, to first order. This runs for most fixes."""
    if evidence.residuals_ns is None or len(evidence.in_use) < _FEWEST_FOR_HEIGHT:
        return 0.0
    sigmas_ns = list(compress(evidence.measured.sigma_ns, evidence.used))
    if min(sigmas_ns) <= 0:
        return 0.0
    misfits = [ns / sigma for ns, sigma in zip(compress(evidence.residuals_ns, evidence.used), sigmas_ns, strict=True)]
    if not math.sumprod(misfits, misfits) > _CLEARLY_BETTER:
        return 0.0
    height_m, places = flight_m(evidence.prior.baseline_m / 2), evidence.places
    weights = [1 / (METRES_PER_NS * sigma) for sigma in sigmas_ns]
    distances_m = [flat_distance_m(*fix[:2], *place) for place in places]
    detours_m = [math.hypot(distance_m, height_m) - distance_m for distance_m in distances_m]
    # Only the part of the detours that neither another time nor another position explains shows in the residuals.
    east, north = zip(*unit_vectors(*fix[:2], places), strict=True)
    *slopes, detours = (list(map(mul, column, weights, strict=True)) for column in (east, north, detours_m))
    detours = _unexplained(detours, [weights, *slopes])
    along = math.sumprod(detours, misfits)
    return along**2 / math.sumprod(detours, detours) if along > 0 else 0.0


def _unexplained(values: list[float], regressors: list[list[float]]) -> list[float]:
    """Return the residuals of a least-squares fit, by Gram-Schmidt.

    `position_fit.refit` gives the same, but for a few values numpy's overhead would double the time of this check.
    """
    if not regressors:
        return values
    first, *others = regressors
    square = math.sumprod(first, first) or 1.0

    def without_first(vector: list[float]) -> list[float]:
        share = math.sumprod(vector, first) / square
        return [value - share * part for value, part in zip(vector, first, strict=True)]

    return _unexplained(without_first(values), [without_first(other) for other in others])
