"""Measure how each receiver fared in one located item."""

import math
from collections.abc import Mapping
from statistics import median
from typing import Final, NamedTuple

import numpy as np
import scipy.fft
from numpy.typing import NDArray

from heimdall.inference.fixes import LocatedItem
from heimdall.inference.parsing.recording import JobDataset, decode_capture
from heimdall.numerics.geo.ellipse import sigma_area_m2
from heimdall.numerics.geo.paths import earth_centred_m

SAMPLES: Final = 1024
"""Number of samples per receiver from which its level is measured, however long the recording is."""
_BINS: Final = 32
_DETECTED_DB: Final = 3.0
"""A spectrum holds a signal if its mean exceeds its lowest third by this much. Noise alone gives about 1 dB."""
_DB_PER_DECADE: Final = -30.0
"""Usual fall of the level with distance over land. It is assumed if there are too few receivers to fit it."""
_RECEIVERS_FOR_SLOPE: Final = 6
_PLACES_PER_RADIUS: Final = 8
"""A place is a cube of about this fraction of the network's radius. Each has its own shadowing and echoes."""
_PLACES_PER_REGION: Final = 4
"""A region is so many places wide, which is about half of the network's radius. Shadowing does not last that far."""
_RECEIVERS_FOR_RESIDUALS: Final = 4
_RECEIVERS_FOR_EXCLUSION: Final = 5
"""Three times of arrival always fit a position. Four can disagree, but it takes five to tell which one is wrong."""
_PATTERNS: Final = 32
_RECEIVERS_FOR_PATTERN: Final = 4
_SHIFTED_PLACES: Final = 3.0
_ALIKE_DB: Final = 0.8
"""Levels repeat to within this at one position. Shadowing makes those of two positions differ by several dB."""

Point = tuple[float, ...]


class Reading(NamedTuple):
    """One receiver's part in an item. Unknown values are None.

    Attributes:
        position_m: the receiver's position, in Cartesian coordinates.
        position_deg: the same position, as latitude and longitude.
        power_db: its level above the mean of all receivers' levels.
        is_dead: whether its samples are constant.
        is_excluded: whether the fix was made without it. It is None if too few receivers detect for that to happen.
        level_db: its level above what the other receivers' levels and its distance from the fix suggest.
        residual_ns: how much later the signal arrived than the fix predicts. It is None if any times would fit.
    """

    name: str
    position_m: Point
    is_dead: bool
    detects: bool | None
    is_excluded: bool | None
    level_db: float | None
    residual_ns: float | None
    power_db: float | None = None
    position_deg: tuple[float, float] = (0.0, 0.0)


class Scene(NamedTuple):
    """A located item.

    Attributes:
        position_m, sigma_m: the fix, in Cartesian coordinates, and the mean radius of its 1-sigma ellipse.
        place: the same value for all fixes that are close together, at the scale of the network.
    """

    position_m: Point
    sigma_m: float
    place: tuple[int, ...]
    has_iq: bool
    readings: list[Reading]


def scene_of(recording: JobDataset, index: int, fix: LocatedItem) -> Scene:
    """Measure the receivers in item number `index` of a job that names them."""
    receivers, estimate, members = recording.receivers, fix.assessment.estimate, fix.assessment.members
    degrees = np.array([estimate[:2], *(receiver.geolocation.coordinates[1::-1] for receiver in receivers)])
    points_m = earth_centred_m(*degrees.T)
    position_m, receivers_m = points_m[0], points_m[1:]
    sigma_m = math.sqrt(sigma_area_m2(estimate.covariance_m2) / math.pi)
    dead: list[bool] = [False] * len(receivers)
    detects: list[bool | None] = [None] * len(receivers)
    levels_db: list[float | None] = [None] * len(receivers)
    powers_db = levels_db
    if recording.arrivals is None:
        samples = _excerpt(recording, index, (members.get("signal") or {}).get("start_s", 0.0))
        is_dead = (samples == samples[:, :1]).all(axis=1)
        # The fix cannot tell distances below its own uncertainty.
        distances_m = np.sqrt(np.square(receivers_m - position_m).sum(axis=1) + sigma_m**2)
        dead, detects = is_dead.tolist(), _detections(samples)
        powers_db, levels_db = _levels_db(samples, distances_m, ~is_dead)
    arrivals = {arrival["id"]: arrival for arrival in members.get("arrivals", ())}
    excluded = {name for name, _ in fix.output.rows.ignored} | {e["id"] for e in members.get("receivers_ignored", ())}
    timed = sum(arrival.get("residual_ns") is not None for arrival in arrivals.values())
    can_exclude = recording.arrivals is None or timed >= _RECEIVERS_FOR_EXCLUSION
    readings = []
    for channel, (receiver, receiver_m) in enumerate(zip(receivers, receivers_m.tolist(), strict=True)):
        arrival = arrivals.get(receiver.id, {})
        is_excluded = receiver.id in excluded or (False if can_exclude else None)
        residual_ns = arrival.get("residual_ns") if timed >= _RECEIVERS_FOR_RESIDUALS else None
        heard = arrival.get("heard", detects[channel])
        figures = heard, is_excluded, levels_db[channel], residual_ns, powers_db[channel]
        longitude_deg, latitude_deg = receiver.geolocation.coordinates[:2]
        readings.append(Reading(receiver.id, tuple(receiver_m), dead[channel], *figures, (latitude_deg, longitude_deg)))
    place = _place(position_m, receivers_m)
    return Scene(tuple(position_m.tolist()), sigma_m, place, recording.arrivals is None, readings)


def _excerpt(recording: JobDataset, index: int, start_s: float) -> NDArray[np.complex64]:
    """Decode a few samples of each receiver, from where the signal begins."""
    first, count = recording.ranges[index]
    length = min(count, SAMPLES)
    offset = max(0, min(round(start_s * (recording.sample_rate or 0.0)), count - length))
    if isinstance(recording.body, bytes):
        excerpt = recording._replace(ranges=((first + offset, length),))
    else:
        excerpt = recording._replace(body=(np.asarray(recording.body[index])[:, offset : offset + length],))
    is_calibrated = all(receiver.full_scale_dbm is not None for receiver in recording.receivers)
    return decode_capture(excerpt, 0, "dbm" if is_calibrated else "dbfs").samples


def _detections(samples: NDArray[np.complex64]) -> list[bool | None]:
    """Return whether each receiver's spectrum holds a signal. One that fills the band cannot be told from noise."""
    if samples.shape[1] == SAMPLES:
        spectra = np.square(np.abs(scipy.fft.fft(samples.reshape(len(samples), -1, _BINS)))).sum(axis=1)
        floors = np.sort(spectra, axis=1)[:, : _BINS // 3].mean(axis=1)
        detects = spectra.mean(axis=1) > 10 ** (_DETECTED_DB / 10) * floors
        if detects.any():
            return list(detects.tolist())
    return [None] * len(samples)


def _levels_db(
    samples: NDArray[np.complex64], distances_m: NDArray[np.float64], is_alive: NDArray[np.bool_]
) -> tuple[list[float | None], list[float | None]]:
    """Return each receiver's level above the mean, and above a line through all levels over the log of the distance."""
    powers = np.square(np.abs(samples)).mean(axis=1, dtype=np.float64)
    is_usable = is_alive & (powers > 0) & np.isfinite(powers)
    count = int(is_usable.sum())
    if count <= 1:
        return [None] * len(samples), [None] * len(samples)
    powers_db, decades = 10 * np.log10(powers[is_usable]), np.log10(distances_m[is_usable])
    powers_db, decades = powers_db - powers_db.mean(), decades - decades.mean()
    spread = decades @ decades
    slope = decades @ powers_db / spread if count >= _RECEIVERS_FOR_SLOPE and spread > 0 else _DB_PER_DECADE
    return _by_channel(powers_db, is_usable), _by_channel(powers_db - slope * decades, is_usable)


def _by_channel(values: NDArray[np.float64], is_usable: NDArray[np.bool_]) -> list[float | None]:
    remaining = iter(values.tolist())
    return [next(remaining) if usable else None for usable in is_usable.tolist()]


def _place(position_m: NDArray[np.float64], receivers_m: NDArray[np.float64]) -> tuple[int, ...]:
    radius_m = math.sqrt(receivers_m.var(axis=0).sum())
    exponent = round(math.log2(max(radius_m, 1.0) / _PLACES_PER_RADIUS))  # Rounded, to survive a missing receiver.
    return exponent, *(position_m // 2.0**exponent).astype(int).tolist()


def region_of(place: tuple[int, ...]) -> tuple[int, ...]:
    """Return the region in which a place lies."""
    *scale, x, y, z = place
    return *scale, x // _PLACES_PER_REGION, y // _PLACES_PER_REGION, z // _PLACES_PER_REGION


class Places:
    """Recognises a transmitter that has not moved by the pattern of its levels, even if its fix has.

    A faulty receiver shifts the fixes of a model that locates by power. That must not pass for a move.
    """

    def __init__(self) -> None:
        self._patterns: dict[tuple[int, ...], dict[str, float]] = {}
        """The last levels at each recent place, the oldest place first."""

    def of(self, scene: Scene) -> tuple[int, ...]:
        """Return a nearby place that had the same pattern of levels, or else the scene's own."""
        pattern = {reading.name: reading.power_db for reading in scene.readings if reading.power_db is not None}
        if len(pattern) < _RECEIVERS_FOR_PATTERN:
            return scene.place
        nearby = (place for place in reversed(self._patterns) if math.dist(place, scene.place) <= _SHIFTED_PLACES)
        place = next((place for place in nearby if _is_alike(pattern, self._patterns[place])), scene.place)
        self._patterns.pop(place, None)
        self._patterns[place] = pattern
        if len(self._patterns) > _PATTERNS:
            del self._patterns[next(iter(self._patterns))]
        return place


def _is_alike(pattern: Mapping[str, float], earlier: Mapping[str, float]) -> bool:
    """Return whether most receivers' levels have changed by the same amount, which is the transmitter's power."""
    changes_db = [power_db - earlier[name] for name, power_db in pattern.items() if name in earlier]
    if len(changes_db) < _RECEIVERS_FOR_PATTERN:
        return False
    usual_db = median(changes_db)
    return median(abs(change_db - usual_db) for change_db in changes_db) < _ALIKE_DB
