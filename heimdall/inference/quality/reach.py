"""How far from its network a transmitter can be, given the frequency and the path."""

from typing import Final

from heimdall.inference.features.propagation import MAX_PRIOR_M, PRIOR_RADII
from heimdall.inference.model.outputs import Estimate
from heimdall.inference.quality.evidence import Evidence
from heimdall.numerics.geo.sites import centroid
from heimdall.numerics.geo.wgs84 import distance_m

ROOM_M: Final = 50.0
"""Size up to which a network may be indoors. Its receivers may then be on the ceiling, and hear nothing far away."""
REACH_RADII, _FARTHEST_GROUND_WAVE_M = 75.0, 500e3
"""How far from a network its transmitter is sought. No small network hears one beyond an airliner's horizon."""
_HORIZON_M: Final = 45e3
"""The horizon between two masts of 30 m. A strong transmitter reaches it at any frequency."""
_BENDING_HZ: Final = 868e6
"""Frequency below which a signal bends beyond the horizon, in proportion to its wavelength: to 90 km at 433 MHz."""
_LOWEST_UHF_HZ: Final = 300e6
"""Frequency below which that range is no bound, because the troposphere often carries a signal far beyond it."""
_LEAST_BASELINES: Final = 10.0
"""Least range, in baselines. Whoever has built a network expects its transmitters to reach well across it."""


def reach_m(evidence: Evidence, fix: Estimate, radius_m: float) -> float:
    """Return how far from the middle of a network of this radius the transmitter is sought."""
    outdoors_m = 0.0 if 2 * radius_m < ROOM_M else min(REACH_RADII * radius_m, _FARTHEST_GROUND_WAVE_M)
    return min(max(PRIOR_RADII * radius_m, outdoors_m), _ground_range_m(evidence, fix))


def is_out_of_reach(place: Estimate, evidence: Evidence, fix: Estimate) -> bool:
    """Return whether a signal from another place than the fix could not have reached the network along the ground."""
    range_m = _ground_range_m(evidence, fix)
    return range_m < MAX_PRIOR_M and _from_network_m(place, evidence) > range_m


def _ground_range_m(evidence: Evidence, fix: Estimate) -> float:
    """Return the range of a stated ground path at UHF and above. A fix beyond it refutes it.

    A ground path that is only assumed has none, because the transmitter may be on a mountain.
    """
    prior, frequency_hz = evidence.prior, evidence.job.center_frequency_hz
    if prior.propagation != "ground" or not prior.stated or not frequency_hz or frequency_hz < _LOWEST_UHF_HZ:
        return MAX_PRIOR_M
    range_m = max(_HORIZON_M * max(_BENDING_HZ / frequency_hz, 1.0), _LEAST_BASELINES * prior.baseline_m)
    return min(range_m, MAX_PRIOR_M) if _from_network_m(fix, evidence) <= range_m else MAX_PRIOR_M


def _from_network_m(place: Estimate, evidence: Evidence) -> float:
    return distance_m(*centroid([receiver.geolocation for receiver in evidence.in_use]), *place[:2])
