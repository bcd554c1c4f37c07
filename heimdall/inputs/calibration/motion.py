"""Test whether references that are said to come from one position were sent from several.

A change of position changes the times of arrival in only two of their directions, whereas each clock errs in a
direction of its own. With four or more receivers, the two can therefore be told apart.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

import numpy as np

from heimdall.inputs.calibration.joint_fit import OWN_UNKNOWNS, Ranges, fit_jointly
from heimdall.inputs.calibration.references import Reference
from heimdall.inputs.calibration.variances import Floats
from heimdall.numerics.geo.paths import METRES_PER_NS
from heimdall.numerics.geo.receiver_geometry import HARMFUL_SIGMAS
from heimdall.numerics.geo.sites import east_north_up_m
from heimdall.wire.geo import Receiver

_FEWEST_REFERENCES, _MOST_REFERENCES, _MOST_RECEIVERS = 8, 80, 16
"""Fewer references could fit by chance. More references or receivers would only take time."""
_BY_CHANCE: Final = 0.02
"""Probability that clock errors happen to look like a change of position.

With s receivers beyond three, they do so to within a factor k with a probability of about k to the power -s.
"""
_LEAST_FACTOR: Final = 4.0
"""Factor by which free positions must reduce the residuals, however many receivers there are."""
_REACH: Final = 4.0
"""Sigma of the prior on each position, in residuals. It keeps the reference near the position that is given."""
_STRAIGHT_SHARE: Final = 0.05
"""Largest steady motion that is tested for, as a share of the network's size. Longer paths could fit any drifts."""
_PINNED_M: Final = 1e-4


def excursion_m(references: Sequence[Reference], receivers: Sequence[Receiver], sigma_ns: float) -> float | None:
    """Return how far apart the references of the most common position were sent, or None if nothing shows that."""
    place, _ = Counter(reference.place for reference in references).most_common(1)[0]
    sites = {receiver.id: receiver.geolocation for receiver in receivers}
    heard = Counter(name for reference in references if reference.place == place for name in reference.sent_ns)
    names = [name for name, _ in heard.most_common(_MOST_RECEIVERS) if name in sites]
    chosen = [each for each in references if each.place == place and len(each.sent_ns.keys() & names) > OWN_UNKNOWNS]
    if place is None or len(chosen) < _FEWEST_REFERENCES:
        return None
    chosen = chosen[:: -(-len(chosen) // _MOST_REFERENCES)]

    sites_m = east_north_up_m([sites[name].coordinates for name in names], place.coordinates[:2])
    place_m = np.array([0.0, 0.0, place.altitude_m if place.is_3d else np.median(sites_m[:, 2])])
    late_ns = np.array([[each.sent_ns.get(name, np.nan) for name in names] for each in chosen])
    ranges_m = np.linalg.norm(sites_m - place_m, axis=1) + np.nan_to_num(late_ns) * METRES_PER_NS
    places_m = np.tile(place_m, (len(chosen), 1))
    still = Ranges(sites_m, ranges_m, np.isfinite(late_ns) * 1.0, places_m, np.full(3, _PINNED_M))

    times = np.array([each.time_ns - chosen[0].time_ns for each in chosen], np.float64)
    offsets = np.tile(np.eye(len(names)), (len(chosen), 1, 1))
    drifts = offsets * ((times - times.mean()) / (np.ptp(times) or 1.0))[:, np.newaxis, np.newaxis]
    harmful_m = HARMFUL_SIGMAS * sigma_ns * METRES_PER_NS
    network_m, spare = float(np.linalg.norm(np.ptp(sites_m, axis=0))), float(np.median(still.degrees))
    found_m = _excursion_m(still, np.concatenate([offsets, drifts], axis=2), (harmful_m, network_m), spare)
    if found_m is None and spare > 1:
        # Steady motion looks like drift. A slightly different position can fit one more receiver's drift by chance.
        found_m = _excursion_m(still, offsets, (harmful_m, _STRAIGHT_SHARE * network_m), spare - 1)
    return found_m


def _excursion_m(still: Ranges, delays: Floats, limits_m: tuple[float, float], spare: float) -> float | None:
    """Return the extent of the positions, if they explain what clocks of this kind leave unexplained.

    Args:
        limits_m: the range of residuals that motion may explain.
        spare: the number of receivers that check the explanation.
    """
    pinned = fit_jointly(still, delays)
    residual_m = float(np.sqrt(np.median(pinned.squares / (still.precision.sum(axis=1) - 1))))
    if not limits_m[0] < residual_m < limits_m[1]:
        return None
    factor = max(_BY_CHANCE ** (-1 / spare), _LEAST_FACTOR)
    sigmas_m = np.array([_REACH * residual_m, _REACH * residual_m, _PINNED_M])
    free = replace(still, precision=still.precision * (factor / residual_m) ** 2, prior_sigmas_m=sigmas_m)
    moving = fit_jointly(free, delays, pinned.parameters)
    if np.median(moving.squares / free.degrees) > 1:
        return None
    return float(np.linalg.norm(np.ptp(moving.positions_m, axis=0)))
