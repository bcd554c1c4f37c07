"""Choose a job's propagation mode and height prior from its metadata, its frequency and its receivers."""

import math
from collections.abc import Sequence
from functools import lru_cache
from typing import Final, NamedTuple

from heimdall.numerics.geo.local_frame import is_local
from heimdall.numerics.geo.receiver_geometry import longest_baseline_m
from heimdall.wire.geo import Receiver
from heimdall.wire.transmitter import REFLECTION_RANGE_M, Propagation, Transmitter

SHORT_WAVE_HZ: Final = (1.6e6, 30e6)
"""The frequency range of sky waves. Below it the ground wave reaches far, and above it reflection is rare."""
REFLECTION_M: Final = 260e3
"""Virtual height of the F layer."""
REFLECTION_SIGMA_M: Final = 60e3
"""Standard deviation of the ionospheric reflection height. Two sigmas cover 140 to 380 km."""
SKY_SIGMA_M: Final = 17e3
"""Standard deviation of the length of a sky-wave path.

The reflection height is assumed to vary by 10 km. At an elevation angle of 60°, this changes both the upward and the
downward leg by 10 km · sin 60°, or about 17 km in total.
"""
PRIOR_RADII: Final = 10.0
"""Standard deviation of the position prior around the receivers' centroid, in network radii.

The prior is too wide to move a well-determined fix, but it selects the nearer of two ambiguous solutions.
"""
WITHIN_DEGREES: Final = 4.0
"""Degrees of freedom of the Student's t position prior for a job's search area. Four is common in robust fits."""
MAX_PRIOR_M: Final = 3000e3
"""Cap on the standard deviation of the position prior. It is about the longest single sky-wave hop."""
_STATED_REFLECTION_SHARE: Final = 0.1
"""Default sigma of a user-specified reflection height, as a fraction of that height.

A height of 100 km then stands for 90 to 110 km, which is the extent of the E layer.
"""
_GROUND_WAVE_M: Final = 200e3
"""Range of the ground wave over land at 1 MHz. It scales roughly as 1/√frequency."""
_STATED_SHARE, _STATED_MAX_M = 0.02, 200.0
"""Parameters of the default sigma for a transmitter height that the user has specified.

The sigma is 2 % of the longest distance between receivers. It is capped at 200 m, the error of an altimeter.
"""
_UNSTATED_SHARE, _UNSTATED_MAX_M = 0.1, 5000.0
"""Parameters of the height prior for a line-of-sight transmitter whose height is not specified.

The sigma is 10 % of the longest distance between receivers, and at most 5 km. The mean is one sigma above the lowest
receiver.
"""
_AERONAUTICAL_HZ: Final = ((108e6, 137e6), (960e6, 1164e6))
"""The bands of aviation: voice and navigation aids, then DME, transponders and ADS-B."""
_SMALLEST_FOR_AIRCRAFT_M: Final = 1000.0
"""Baseline below which a network is taken to be a test on the ground, whatever its frequency."""
_AIRCRAFT_SHARE: Final = 0.25
"""An aircraft's unstated height and its sigma, as a share of the longest baseline. `_UNSTATED_MAX_M` caps it too."""
_STEEP: Final = 0.05
"""Ratio of a network's height range to its longest baseline above which it is treated as three-dimensional.

Ignoring a height difference h shortens a path of length d by about h²/(2d). If h is 5 % of the baseline and d is 25 %,
the error is 0.5 % of the baseline. In a room of 10 m, that is 5 cm, about the resolution of ultra-wideband ranging.
"""
_CEILING_M: Final = (3.0, 10.0)
"""Minimum and maximum ceiling height assumed for an indoor receiver network, from a room to a hall.

Receivers may be mounted on the ceiling, so the transmitter may be this far below them.
"""
_CEILING_SHARE: Final = 0.1
"""Assumed ceiling height of an indoor network, as a fraction of the longest distance between its receivers.

The resulting height is clipped to the range `_CEILING_M`.
"""


class PathPrior(NamedTuple):
    """The solver's prior on the propagation path.

    Attributes:
        height_m: the transmitter's height above the ellipsoid or, for a sky wave, the reflection height.
        height_sigma_m: the standard deviation of that height.
        stated: whether the job or the contract specified the propagation mode.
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
    """Return whether the frequency is in the HF range, where sky-wave propagation is possible."""
    return frequency_hz is not None and SHORT_WAVE_HZ[0] <= frequency_hz <= SHORT_WAVE_HZ[1]


def is_aeronautical(frequency_hz: float | None, baseline_m: float) -> bool:
    """Return whether a transmitter that states nothing else may well be an aircraft."""
    is_in_band = frequency_hz is not None and any(low <= frequency_hz <= high for low, high in _AERONAUTICAL_HZ)
    return is_in_band and baseline_m >= _SMALLEST_FOR_AIRCRAFT_M


def may_be_sky_wave(transmitter: Transmitter | None, frequency_hz: float | None, *, is_measured: bool) -> bool:
    """Return whether a delay may include a detour by the ionosphere, which reflects all frequencies up to HF.

    Args:
        is_measured: whether the delays come from IQ. Then an unknown frequency may be that low. Devices that report
            timestamps work at much higher ones.
    """
    if transmitter and transmitter.propagation:
        return transmitter.propagation == "sky"
    return 0 < frequency_hz <= SHORT_WAVE_HZ[1] if frequency_hz else is_measured


def stated_propagation(transmitter: Transmitter | None) -> Propagation | None:
    """Return the specified propagation mode, `line_of_sight` if only a height is given, or else None."""
    if transmitter is None:
        return None
    return transmitter.propagation or (None if transmitter.height_m is None else "line_of_sight")


@lru_cache(maxsize=256)
def path_prior(  # noqa: PLR0913
    receivers: tuple[Receiver, ...],
    channels: tuple[int, ...],
    frequency_hz: float | None,
    job: Transmitter | None,
    contract: Transmitter | None,
    *,
    may_fly: bool = True,
) -> PathPrior:
    """Choose the propagation mode and the height prior. The job's settings override the contract's.

    Args:
        channels: indices of the receivers in use. Negative entries are skipped.
        job: the transmitter properties that the job specifies.
        contract: the model's default transmitter properties.
        may_fly: whether an aeronautical frequency makes an unstated height unknown.
    """
    used = [receivers[channel] for channel in channels if channel >= 0]
    baseline_m = longest_baseline_m([receiver.geolocation.coordinates[1::-1] for receiver in used])
    stated = stated_propagation(job) or stated_propagation(contract)
    for transmitter in (job, contract):
        if transmitter is None or transmitter.height_m is None or stated_propagation(transmitter) != stated:
            continue
        if stated == "sky" or _means_reflection(transmitter, frequency_hz):
            sigma_m = transmitter.height_sigma_m or _STATED_REFLECTION_SHARE * transmitter.height_m
            return PathPrior("sky", transmitter.height_m, sigma_m, True, baseline_m)
        sigma_m = transmitter.height_sigma_m or min(_STATED_SHARE * baseline_m, _STATED_MAX_M)
        return PathPrior("line_of_sight", transmitter.height_m, sigma_m, True, baseline_m)
    if (stated or _likely(frequency_hz, baseline_m)) == "sky":
        return PathPrior("sky", REFLECTION_M, REFLECTION_SIGMA_M, bool(stated), baseline_m)
    is_aircraft = may_fly and not stated and is_aeronautical(frequency_hz, baseline_m)
    if stated != "ground" and not is_aircraft and (heights_m := _steep_heights_m(used, baseline_m)):
        low_m, high_m = heights_m
        # Outdoors, a job that states line of sight means something that flies above the receivers.
        if not stated or high_m - low_m <= _CEILING_M[1]:
            return PathPrior("line_of_sight", (low_m + high_m) / 2, (high_m - low_m) / 2, bool(stated), baseline_m)
    if stated == "line_of_sight" or is_aircraft:
        sigma_m = min((_AIRCRAFT_SHARE if is_aircraft else _UNSTATED_SHARE) * baseline_m, _UNSTATED_MAX_M)
        return PathPrior("line_of_sight", _lowest_m(used) + sigma_m, sigma_m, bool(stated), baseline_m)
    return PathPrior("ground", _lowest_m(used), 0.0, bool(stated), baseline_m)


def _means_reflection(given: Transmitter, frequency_hz: float | None) -> bool:
    """Return whether a height given without a propagation mode should be read as an ionospheric reflection."""
    reflected = frequency_hz is not None and 0 < frequency_hz <= SHORT_WAVE_HZ[1]
    return reflected and given.propagation is None and (given.height_m or 0.0) >= REFLECTION_RANGE_M[0]


def _steep_heights_m(receivers: Sequence[Receiver], baseline_m: float) -> tuple[float, float] | None:
    """Return the expected range of the transmitter's height, or None if the receiver network is flat."""
    altitudes_m = [receiver.geolocation.altitude_m for receiver in receivers]
    # An unknown altitude passes for 0 only beside others that could be in the same hall.
    are_known = all(map(has_altitude, receivers))
    if not any(altitudes_m) or (not are_known and max(map(abs, altitudes_m)) > _CEILING_M[1]):
        return None
    high_m = max(altitudes_m)
    ceiling_m = min(max(_CEILING_SHARE * baseline_m, _CEILING_M[0]), _CEILING_M[1])
    low_m = min(*altitudes_m, high_m - ceiling_m)
    return (low_m, high_m) if high_m - low_m > _STEEP * baseline_m else None


def _likely(frequency_hz: float | None, baseline_m: float) -> Propagation:
    """Guess the propagation mode: sky wave if the signal is HF and the baseline too long for a ground wave."""
    if frequency_hz is None or not is_short_wave(frequency_hz):
        return "ground"
    return "sky" if baseline_m > 2 * _GROUND_WAVE_M / math.sqrt(frequency_hz / 1e6) else "ground"


def _lowest_m(receivers: Sequence[Receiver]) -> float:
    """Return the lowest known receiver altitude, or 0 if none is known."""
    return min((receiver.geolocation.altitude_m for receiver in filter(has_altitude, receivers)), default=0.0)


def has_altitude(receiver: Receiver) -> bool:
    """Return whether a receiver's altitude says how high the ground is.

    With geographic coordinates, an altitude of 0 may mean "unknown". With local coordinates, 0 is a valid height: floor
    level.
    """
    longitude, latitude, *stated = receiver.geolocation.coordinates
    return any(stated) or (bool(stated) and is_local(latitude, longitude))
