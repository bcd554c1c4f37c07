"""Decide how a job's signal travelled, from what job and contract state, its frequency and its receivers. Pure."""

import math
from collections.abc import Sequence
from functools import lru_cache
from typing import Final, NamedTuple

from heimdall.geo.local_frame import is_local
from heimdall.geo.receiver_geometry import longest_baseline_m
from heimdall.wire.geo import Receiver
from heimdall.wire.transmitter import REFLECTION_RANGE_M, Propagation, Transmitter

SHORT_WAVE_HZ: Final = (1.6e6, 30e6)
"""Below, the ground wave reaches far; above, the ionosphere rarely reflects."""
REFLECTION_M: Final = 260e3
"""Virtual height of the F layer."""
REFLECTION_SIGMA_M: Final = 60e3
"""Chosen so that 140 to 380 km are within two sigmas."""
SKY_SIGMA_M: Final = 17e3
"""Of each path of a sky wave. Reflection heights are taken to differ by 10 km, which lengthens each of two legs by
10 km times the sine of the elevation, here 60°."""
PRIOR_RADII: Final = 10.0
"""Sigma of transmitters about the receivers' middle, in distances from there to the farthest receiver.

Chosen so wide that it does not move a fix which the arrivals determine, but still picks the nearer of two that fit."""
WITHIN_DEGREES: Final = 4.0
"""Of freedom, of the Student prior of a stated circle: a usual choice for robust fits."""
MAX_PRIOR_M: Final = 3000e3
"""Largest sigma of transmitters about the receivers' middle: about the longest single hop of a sky wave."""
_STATED_REFLECTION_SHARE: Final = 0.1
"""Default sigma of a stated reflection's height: chosen so that 100 km means the E layer's 90 to 110 km."""
_GROUND_WAVE_M: Final = 200e3
"""Reach of the ground wave over land at 1 MHz. It falls about with the root of the frequency."""
_STATED_SHARE, _STATED_MAX_M = 0.02, 200.0
"""Default sigma of a stated height: a share of the longest baseline, at most that of an aircraft's altimeter."""
_UNSTATED_SHARE, _UNSTATED_MAX_M = 0.1, 5000.0
"""The same if no height is stated. The transmitter is then expected one sigma above the lowest receiver."""
_STEEP: Final = 0.05
"""A network is not flat if its heights span more than this share of its longest baseline. Ignoring such a height
shortens a path of a quarter baseline by 0.5 % of the baseline: 5 cm in a room, as much as UWB resolves."""
_CEILING_M: Final = (3.0, 10.0)
"""The floor may be this far below the highest receiver, even if all hang at one height: from a room to a hall."""
_CEILING_SHARE: Final = 0.1
"""Between those limits, the height of the ceiling as a share of the longest baseline."""


class PathPrior(NamedTuple):
    """What the solver is told about the signal's path.

    Attributes:
        height_m: of the transmitter above the ellipsoid, or of the reflection of a sky wave.
        height_sigma_m: its standard deviation.
        stated: whether job or contract state the propagation.
        baseline_m: the longest distance between two receivers.
    """

    propagation: Propagation
    height_m: float
    height_sigma_m: float
    stated: bool
    baseline_m: float

    @property
    def columns(self) -> dict[str, float]:
        """The values of the contract's `path_*` columns."""
        return {
            "path_line_of_sight": float(self.propagation == "line_of_sight"),
            "path_sky": float(self.propagation == "sky"),
            "path_height_m": self.height_m,
            "path_height_sigma_m": self.height_sigma_m,
        }


def is_short_wave(frequency_hz: float | None) -> bool:
    """Whether a signal of this frequency may arrive by the ionosphere."""
    return frequency_hz is not None and SHORT_WAVE_HZ[0] <= frequency_hz <= SHORT_WAVE_HZ[1]


def stated_propagation(transmitter: Transmitter | None) -> Propagation | None:
    """The propagation that is stated, or implied by a height."""
    if transmitter is None:
        return None
    return transmitter.propagation or (None if transmitter.height_m is None else "line_of_sight")


@lru_cache(maxsize=256)
def path_prior(
    receivers: tuple[Receiver, ...],
    channels: tuple[int, ...],
    frequency_hz: float | None,
    job: Transmitter | None,
    contract: Transmitter | None,
) -> PathPrior:
    """Choose the propagation and the prior of the height. What the job states replaces what the contract states.

    Args:
        channels: those in use; negative ones are skipped.
        job: its statement.
        contract: the model's default.
    """
    used = [receivers[channel] for channel in channels if channel >= 0]
    baseline_m = longest_baseline_m([one.geolocation.coordinates[1::-1] for one in used])
    stated = stated_propagation(job) or stated_propagation(contract)
    for given in (job, contract):
        if given is None or given.height_m is None or stated_propagation(given) != stated:
            continue
        if stated == "sky" or _means_reflection(given, frequency_hz):
            sigma_m = given.height_sigma_m or _STATED_REFLECTION_SHARE * given.height_m
            return PathPrior("sky", given.height_m, sigma_m, True, baseline_m)
        sigma_m = given.height_sigma_m or min(_STATED_SHARE * baseline_m, _STATED_MAX_M)
        return PathPrior("line_of_sight", given.height_m, sigma_m, True, baseline_m)
    if (stated or _likely(frequency_hz, baseline_m)) == "sky":
        return PathPrior("sky", REFLECTION_M, REFLECTION_SIGMA_M, bool(stated), baseline_m)
    if stated != "ground" and (heights_m := _steep_heights_m(used, baseline_m)):
        low_m, high_m = heights_m
        # Outdoors, a job that states line of sight means something that flies above the receivers.
        if not stated or high_m - low_m <= _CEILING_M[1]:
            return PathPrior("line_of_sight", (low_m + high_m) / 2, (high_m - low_m) / 2, bool(stated), baseline_m)
    if stated == "line_of_sight":
        sigma_m = min(_UNSTATED_SHARE * baseline_m, _UNSTATED_MAX_M)
        return PathPrior(stated, _lowest_m(used) + sigma_m, sigma_m, True, baseline_m)
    return PathPrior("ground", _lowest_m(used), 0.0, bool(stated), baseline_m)


def _means_reflection(given: Transmitter, frequency_hz: float | None) -> bool:
    """Whether a height without a propagation lies in the ionosphere, at a frequency that it reflects."""
    reflected = frequency_hz is not None and 0 < frequency_hz <= SHORT_WAVE_HZ[1]
    return reflected and given.propagation is None and (given.height_m or 0.0) >= REFLECTION_RANGE_M[0]


def _steep_heights_m(receivers: Sequence[Receiver], baseline_m: float) -> tuple[float, float] | None:
    """The heights between which a transmitter among the receivers is expected; None if the network is flat."""
    altitudes_m = [one.geolocation.altitude_m for one in receivers]
    # An unknown altitude passes for 0 only beside others that could be in the same hall.
    are_known = all(map(_has_altitude, receivers))
    if not any(altitudes_m) or (not are_known and max(map(abs, altitudes_m)) > _CEILING_M[1]):
        return None
    high_m = max(altitudes_m)
    ceiling_m = min(max(_CEILING_SHARE * baseline_m, _CEILING_M[0]), _CEILING_M[1])
    low_m = min(*altitudes_m, high_m - ceiling_m)
    return (low_m, high_m) if high_m - low_m > _STEEP * baseline_m else None


def _likely(frequency_hz: float | None, baseline_m: float) -> Propagation:
    """A sky wave, if no transmitter's ground wave could reach both of the receivers that are farthest apart."""
    if frequency_hz is None or not is_short_wave(frequency_hz):
        return "ground"
    return "sky" if baseline_m > 2 * _GROUND_WAVE_M / math.sqrt(frequency_hz / 1e6) else "ground"


def _lowest_m(receivers: Sequence[Receiver]) -> float:
    """Altitude of the lowest receiver that has one."""
    return min((receiver.geolocation.altitude_m for receiver in filter(_has_altitude, receivers)), default=0.0)


def _has_altitude(receiver: Receiver) -> bool:
    """On Earth, files write 0 for an unknown altitude. In local metres, a stated 0 is the floor."""
    longitude, latitude, *stated = receiver.geolocation.coordinates
    return any(stated) or (bool(stated) and is_local(latitude, longitude))
