"""Turn the warnings of a fix into competing hypotheses about its arrivals: where else the transmitter may be."""

import math
from collections.abc import Iterator, Sequence
from itertools import combinations, compress
from typing import Final, NamedTuple

import numpy as np

from heimdall.inference.features.propagation import (
    MAX_PRIOR_M,
    PRIOR_RADII,
    REFLECTION_M,
    REFLECTION_SIGMA_M,
    SHORT_WAVE_HZ,
    PathPrior,
    has_altitude,
    is_aeronautical,
)
from heimdall.inference.model.outputs import Estimate
from heimdall.inference.quality.altitudes import HIGH_GROUND_M
from heimdall.inference.quality.evidence import Evidence
from heimdall.inference.quality.flight import flight_m
from heimdall.inference.quality.reach import REACH_RADII, ROOM_M, reach_m
from heimdall.inference.quality.within import Circle
from heimdall.numerics.geo.covering import FAULT_COST, Bound, Candidate
from heimdall.numerics.geo.paths import METRES_PER_NS, radio_horizon_m
from heimdall.numerics.geo.range_fit import Hypothesis, Pair, Problem, Ranges
from heimdall.numerics.geo.rounding import rounded_positions
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS, coordinates_of
from heimdall.numerics.geo.wgs84 import wgs84_to_enu
from heimdall.wire.geo import Receiver
from heimdall.wire.warnings import WARNING_TABLE, Handling, WarningCode, Warnings

_COVERED: Final = frozenset(code for code, row in WARNING_TABLE.items() if row.handling is Handling.COVERED)
_DISTRUSTING: Final = frozenset(
    {WarningCode.INCONSISTENT, WarningCode.TWO_TRANSMITTERS, WarningCode.FADING_OR_TWO_TRANSMITTERS}
)
"""The warnings that put any arrival, and all sigmas, in doubt."""
_BELOW_CEILING_M: Final = (2.0, 1.0)
"""The mean and the sigma of a transmitter's depth below a ceiling."""
_RUNG: Final = 1.3
"""Ratio of the successive ranges that are tried on the fix's bearing. An ellipse between them is at most 30 % short."""
_FARTHER_COST: Final = 2.0
"""Least cost of another range on the same bearing. It turns the 95 % limit for two dimensions into that for one."""
_SPREAD_DISTANCES: Final = 8.0
"""Sigma of an open range, in distances of the fix. Its 95 % ellipse then ends about where `_farther` does."""
_MOST_DISTANCE_COST: Final = 4.0
"""Largest cost of a second position for being farther away. It stays below the 95 % limit, since the position fits."""
_CRUISE_M: Final = (10e3, 2e3)
"""The mean and the sigma of an airliner's height."""
_OTHER_HEIGHT_COST: Final = 2.0
"""Cost of a height far from the fix's, if the height is unknown. Landed and cruising aircraft are both common."""
_FOUND_HEIGHT_COST: Final = 6.0
"""Cost of a height that fits clearly better. The least such gain leaves it well inside the 95 % limit."""
_REMOTE: Final = 5.0
"""Distance, in sizes of the network, from which a receiver that the model has left out cannot be the right one."""
_MOST_SUSPECTS: Final = 7
"""Number of receivers that are suspected of a fault, by their residuals. Their pairs make 21 hypotheses."""
_FEWEST_FOR_TWO_FAULTS: Final = FEWEST_RECEIVERS + 2
_LEAST_SIGMA_M: Final = 0.01
"""Least sigma of a range. The solver's outputs are single precision, so its residuals are no better than that."""
_GEOID_M: Final = 110.0
"""Greatest depth of the sea below the ellipsoid. A height may be that much greater above the horizon's surface."""


class Doubt(NamedTuple):
    """What else may explain the arrivals of a fix. Positions are east and north of it.

    Attributes:
        problem: the hypotheses to fit, or None if the model's outputs allow none.
        second: the second position, if there is one.
        bounds: the circles that the transmitter is known to be in.
    """

    problem: Problem | None
    second: Candidate | None
    bounds: Sequence[Bound]
    trusts_sigmas: bool = True


def doubt_about(  # noqa: PLR0913, PLR0917
    evidence: Evidence,
    fix: Estimate,
    second: Estimate | None,
    circle: Circle | None,
    warnings: Warnings,
    clock_m: float,
) -> Doubt | None:
    """Return the hypotheses that the warnings suggest, or None for a fix that nothing puts in doubt.

    Args:
        clock_m: the standard deviation that doubts about the clocks add to each range.
    """
    if _COVERED.isdisjoint(warnings) and not may_hang(evidence.prior):
        return None
    other = second and Candidate(_offset_m(fix, second), second.covariance_m2)
    has_area = circle is not None and WarningCode.OUTSIDE_WITHIN not in warnings
    bounds = [Bound(_offset_m(fix, circle), circle.radius_m)] if circle and has_area else []
    # A sky wave's covariance allows for other heights and modes already.
    if evidence.residuals_ns is None or evidence.prior.propagation == "sky":
        return other and Doubt(None, other, bounds)
    weighed = _weighed(evidence)
    ranges, height_m = _ranges(evidence, weighed, fix, warnings)
    if clock_m:
        ranges = ranges._replace(sigmas_m=np.hypot(ranges.sigmas_m, clock_m))
    may_be_sky = WarningCode.GROUND_WAVE_ASSUMED in warnings
    farthest_m = MAX_PRIOR_M if may_be_sky else max(reach_m(evidence, fix, ranges.radius_m), _LEAST_SIGMA_M)
    trusts_sigmas = _DISTRUSTING.isdisjoint(warnings) and evidence.used == evidence.measured.heard
    own = Hypothesis((evidence.prior.height_m - height_m, evidence.prior.height_sigma_m))
    plain = [own, _at_second(own, ranges, other.position_m)] if other else [own]
    hypotheses = [*plain, *_other_heights(evidence, ranges, height_m, warnings)]
    if other or WarningCode.POOR_GEOMETRY in warnings:
        hypotheses += [farther for each in plain for farther in _farther(each, ranges, farthest_m)]
    if not trusts_sigmas:
        hypotheses += _faults(list(compress(evidence.used, weighed)), own, ranges)
    horizon = _horizon(evidence, tuple(compress(evidence.receivers, weighed)), ranges)
    spread_m = farthest_m if may_be_sky else min(_spread_m(ranges), farthest_m)
    return Doubt(Problem(ranges, hypotheses, farthest_m, spread_m), other, [*bounds, *horizon], trusts_sigmas)


def may_hang(prior: PathPrior) -> bool:
    """Return whether the receivers may be on a ceiling, although the transmitter was taken to be level with them."""
    return prior.baseline_m < ROOM_M and prior.propagation == "ground" and not prior.stated


def _weighed(evidence: Evidence) -> list[bool]:
    """Return which receivers the hypotheses consider. One that is left out and lies far off has a mistyped position."""
    if evidence.used == evidence.measured.heard:
        return evidence.used
    latitudes, longitudes, _ = coordinates_of(receiver.geolocation for receiver in evidence.receivers)
    latitude, longitude = evidence.places[0]
    away_m = np.hypot(*wgs84_to_enu(latitude, longitude, latitudes, longitudes))
    return list(((away_m <= _REMOTE * away_m[evidence.used].max()) & evidence.measured.heard).tolist())


def _ranges(evidence: Evidence, weighed: Sequence[bool], fix: Estimate, warnings: Warnings) -> tuple[Ranges, float]:
    """Return the arrivals as seen from the fix, and the fix's height."""
    prior, receivers = evidence.prior, tuple(compress(evidence.receivers, weighed))
    latitudes, longitudes, altitudes_m = coordinates_of(receiver.geolocation for receiver in receivers)
    height_m = evidence.height_m[0] if evidence.height_m else prior.height_m
    # Along the ground, a receiver without an altitude is as high as the transmitter.
    counts = [prior.propagation != "ground" or has_altitude(receiver) for receiver in receivers]
    measured_ns = np.array([evidence.residuals_ns, evidence.measured.sigma_ns])
    residuals_m, sigmas_m = measured_ns.compress(weighed, axis=1) * METRES_PER_NS
    if WarningCode.POSITION_ROUNDED in warnings and (rounded := rounded_positions(receivers)):
        sigmas_m = np.hypot(sigmas_m, [rounded.sigmas_m.get(receiver.id, 0.0) for receiver in receivers])
    if WarningCode.AMBIGUOUS_DELAY in warnings and len(receivers) <= FEWEST_RECEIVERS:
        sigmas_m = np.full_like(sigmas_m, sigmas_m.max())  # Nothing shows that the others are at the right peak.
    sites_m = np.column_stack(wgs84_to_enu(*fix[:2], latitudes, longitudes))
    return Ranges(sites_m, (height_m - altitudes_m) * counts, residuals_m, sigmas_m.clip(_LEAST_SIGMA_M)), height_m


def _offset_m(fix: Estimate, other: Estimate | Circle) -> Pair:
    east_m, north_m = wgs84_to_enu(*fix[:2], other.latitude_deg, other.longitude_deg)
    return float(east_m), float(north_m)


def _spread_m(ranges: Ranges) -> float:
    """Return the sigma of a range that the arrivals leave open: that of the solver's prior, or more for a far fix."""
    return max(PRIOR_RADII * ranges.radius_m, _SPREAD_DISTANCES * math.hypot(*ranges.centre_m), _LEAST_SIGMA_M)


def _at_second(own: Hypothesis, ranges: Ranges, start_m: Pair) -> Hypothesis:
    return own._replace(start_m=start_m, cost=min(_distance_cost(own.start_m, start_m, ranges), _MOST_DISTANCE_COST))


def _distance_cost(first_m: Pair, second_m: Pair, ranges: Ranges) -> float:
    """Outside the network, a transmitter at twice the distance is taken to be half as likely."""
    first, second = (max(math.dist(at, ranges.centre_m), ranges.radius_m, _LEAST_SIGMA_M) for at in (first_m, second_m))
    return 2 * math.log(max(second / first, 1.0))


def _farther(given: Hypothesis, ranges: Ranges, farthest_m: float) -> Iterator[Hypothesis]:
    """Yield a hypothesis at greater ranges. Outside the network, the error is far larger outwards than inwards."""
    east_m, north_m = ranges.centre_m.tolist()
    out_east_m, out_north_m = given.start_m[0] - east_m, given.start_m[1] - north_m
    distance_m = max(math.hypot(out_east_m, out_north_m), ranges.radius_m / REACH_RADII, _LEAST_SIGMA_M)
    for rung in range(1, math.ceil(math.log(farthest_m / distance_m, _RUNG))):
        start_m = east_m + out_east_m * _RUNG**rung, north_m + out_north_m * _RUNG**rung
        cost = given.cost + max(_FARTHER_COST, _distance_cost(given.start_m, start_m, ranges))
        yield Hypothesis(given.lift_m, start_m, cost=cost, is_pinned=True)


def _other_heights(evidence: Evidence, ranges: Ranges, height_m: float, warnings: Warnings) -> Iterator[Hypothesis]:
    prior, stated = evidence.prior, evidence.job.transmitter
    if may_hang(prior):
        yield Hypothesis(_BELOW_CEILING_M)  # The ranges are the same above the ceiling as below it.
    if WarningCode.ALTITUDES_ASSUMED in warnings:  # Raising the receivers is like lowering the transmitter.
        yield Hypothesis((-HIGH_GROUND_M, HIGH_GROUND_M))
    if WarningCode.HEIGHT_BELOW_RECEIVERS in warnings:
        lowest_m = min(receiver.geolocation.altitude_m for receiver in evidence.in_use)
        yield Hypothesis((lowest_m, prior.height_sigma_m))
    if WarningCode.TRANSMITTER_IGNORED in warnings and stated and stated.height_m is not None:
        yield Hypothesis((stated.height_m - height_m, stated.height_sigma_m or 0.0))
    if WarningCode.GROUND_WAVE_ASSUMED in warnings:  # A sky wave seems to come from the transmitter's mirror image.
        yield Hypothesis((2 * REFLECTION_M, 2 * REFLECTION_SIGMA_M))
        # Its paths differ in height, so scatter is no fault. Against such scatter, only a fixed height holds.
        if WarningCode.INCONSISTENT in warnings:
            yield Hypothesis((2 * REFLECTION_M, 0.0), cost=-FAULT_COST)
    yield from _in_flight(evidence, ranges, height_m, warnings)


def _in_flight(evidence: Evidence, ranges: Ranges, height_m: float, warnings: Warnings) -> Iterator[Hypothesis]:
    prior, usual_m = evidence.prior, flight_m(ranges.radius_m)
    if WarningCode.HEIGHT_UNKNOWN not in warnings:
        if WarningCode.INCONSISTENT in warnings and not prior.stated:
            yield Hypothesis((usual_m, usual_m), cost=FAULT_COST)
    elif is_aeronautical(evidence.job.center_frequency_hz, prior.baseline_m):
        # The ranges depend on the square of the height, so the fix's own ellipse covers only heights near its own.
        ground_m = prior.height_m - prior.height_sigma_m
        yield Hypothesis((ground_m - height_m, 0.0), cost=_OTHER_HEIGHT_COST)
        yield Hypothesis((_CRUISE_M[0] - height_m, _CRUISE_M[1]), cost=_OTHER_HEIGHT_COST)
    else:
        yield Hypothesis((usual_m, usual_m), cost=_FOUND_HEIGHT_COST)


def _faults(used: Sequence[bool], own: Hypothesis, ranges: Ranges) -> Iterator[Hypothesis]:
    """Yield the hypotheses that blame one receiver, two, or those that the model has left out."""
    count = len(ranges.sigmas_m)
    suspects = np.argsort(-np.abs(ranges.residuals_m / ranges.sigmas_m))[:_MOST_SUSPECTS].tolist()
    blamed = [tuple(at for at, is_used in enumerate(used) if not is_used)]
    if count > FEWEST_RECEIVERS:
        blamed += combinations(suspects, 1)
    if count >= _FEWEST_FOR_TWO_FAULTS:
        blamed += combinations(suspects, 2)
    return (own._replace(without=without) for without in blamed if without)


def _horizon(evidence: Evidence, receivers: Sequence[Receiver], ranges: Ranges) -> Iterator[Bound]:
    """Yield the circle in which the lowest receiver can see a transmitter of the stated height.

    It needs all heights, and a frequency that does not follow the ground. A fix beyond it shows that it does not hold.
    """
    prior, frequency_hz, stated = evidence.prior, evidence.job.center_frequency_hz, evidence.job.transmitter
    if not (stated and stated.height_m is not None and all(map(has_altitude, receivers))):
        return
    if frequency_hz and frequency_hz <= SHORT_WAVE_HZ[1]:
        return
    lowest = int(ranges.rises_m.argmax())
    heights_m = np.array([receivers[lowest].geolocation.altitude_m, prior.height_m + 2 * prior.height_sigma_m])
    (east_m, north_m), radius_m = ranges.sites_m[lowest].tolist(), float(radio_horizon_m(heights_m + _GEOID_M).sum())
    if math.hypot(east_m, north_m) < radius_m:
        yield Bound((east_m, north_m), radius_m)
