"""Track one transmitter on the Earth, allowing for late and duplicate fixes. See docs/methods.md, "Tracks"."""

import math
from bisect import bisect_right
from dataclasses import dataclass, replace
from typing import Final, NamedTuple, overload

import numpy as np
from numpy.typing import ArrayLike

from heimdall.errors import CaptureError
from heimdall.numerics.geo.sites import UNKNOWNS
from heimdall.numerics.geo.wgs84 import geodesic_between, geodesic_from
from heimdall.numerics.tracking.imm import Array, ImmFilter, Mixture, rotation
from heimdall.wire.events import SampleResult
from heimdall.wire.result import LocalizationResult
from heimdall.wire.time import NANOSECONDS, parse_datetime_ns

_HISTORY: Final = 16
"""Number of recent fixes kept so that a late one can be inserted in order. It covers 3 s at five fixes a second."""
_LATE_IN_A_ROW: Final = 8
"""Number of consecutive out-of-order fixes after which their timestamps are assumed to have jumped backwards.

Such a jump happens when a recording is replayed. The value is half the length of the fix history (`_HISTORY`). It is
high enough that a few redelivered jobs are not mistaken for a jump, and low enough to detect a jump within 2 s at five
fixes per second.
"""
GAP_S: Final = 600.0
"""Default time without a fix after which a track restarts, in seconds.

The filter assumes that a transmitter changes its kind of motion about every 1,000 s. After a gap of comparable length,
the last velocity estimate is of little use.
"""
_OUTLIER_SIGMAS: Final = 5.0
"""Mahalanobis distance from the prediction beyond which a fix is an outlier.

A 2-D Gaussian error exceeds it with probability exp(-5²/2), or in 4 of a million fixes.
"""
_ESTABLISHED: Final = 3
"""Number of consistent fixes that establish a track. Two define a velocity, so the third is the first check."""
_DOUBT_IF_CONFIRMED: Final = 1e-5
"""Factor that lowers a fix's prior outlier probability if more receivers than necessary agree on the fix.

With this value, the track follows a transmitter that suddenly moves after a long rest, but still rejects a physically
impossible jump.
"""
_KNOWN_SIGMAS: Final = 3.0
"""Number of standard deviations by which the speed must exceed zero for the course to count as known.

The course then has a standard deviation of at most 1/3 rad, or about 20°.
"""
_KNOWN_M_S: Final = 1.0
"""Standard deviation of the speed, in m/s, below which even a speed near zero is reported as known.

This accuracy is enough to distinguish walking from driving.
"""
_LEAST_VARIANCE_M2: Final = 1e-6
"""Floor on a fix's variance, which keeps its covariance invertible. No radio fix is as good as this 1 mm²."""
_LEAST_VARIANCE_RATIO: Final = 1e-10
"""Minimum ratio of a covariance matrix's smallest eigenvalue to its largest.

Inverting such a matrix loses at most ten of float64's sixteen significant digits.
"""


@dataclass(frozen=True, slots=True)
class TrackPoint:
    """A track's filtered position and velocity at the time of its latest fix.

    Attributes:
        time_s: the time of the latest fix, in seconds.
        latitude: degrees north, WGS84.
        longitude: degrees east.
        covariance_m2: the position's covariance in east and north, [[ee, en], [en, nn]].
        speed_m_s: the ground speed. It is meaningful only if `speed_known` is true.
        course_deg: the course, clockwise from true north. It is meaningful only if `course_known` is true.
        fixes: number of fixes since the track began.
        speed_sigma_m_s: standard deviation of the velocity in its most uncertain direction.
    """

    time_s: float
    latitude: float
    longitude: float
    covariance_m2: tuple[tuple[float, float], tuple[float, float]]
    speed_m_s: float
    course_deg: float
    fixes: int
    speed_sigma_m_s: float = 0.0

    @property
    def course_known(self) -> bool:
        """Whether the speed is significantly above zero, so that `course_deg` is meaningful."""
        return self.speed_m_s > _KNOWN_SIGMAS * self.speed_sigma_m_s

    @property
    def speed_known(self) -> bool:
        """Whether `speed_m_s` is meaningful: it is significantly above zero, or its uncertainty is small."""
        return self.course_known or self.speed_sigma_m_s < _KNOWN_M_S


class _Observation(NamedTuple):
    time_s: float
    latitude: float
    longitude: float
    covariance_m2: Array
    is_confirmed: bool = False


class _Step(NamedTuple):
    """A fix and the track's state after it. The state's local plane is centred on `point`.

    Attributes:
        support: number of the track's fixes that were not outliers.
        rival: a competing track formed by the latest fixes, if they were outliers.
    """

    fix: _Observation
    state: Mixture
    point: TrackPoint
    support: int
    rival: _Step | None = None

    @property
    def shown(self) -> TrackPoint:
        """The track point to report. The first two fixes are unfiltered, as detecting an outlier takes three."""
        if self.point.fixes >= _ESTABLISHED:
            return self.point
        fix = self.fix
        # If the two contradict each other, the point's covariance covers both.
        covariance_m2 = self.point.covariance_m2 if self.rival else _tuples(fix.covariance_m2)
        return replace(
            self.point,
            latitude=fix.latitude,
            longitude=fix.longitude,
            covariance_m2=covariance_m2,
            speed_sigma_m_s=max(self.point.speed_sigma_m_s, self.point.speed_m_s),  # It may yet prove to be at rest.
        )


class Track:
    """Tracks one stationary or moving transmitter from its fixes, and rejects outliers.

    Args:
        shared_error: the fraction of a fix's covariance that is common to neighbouring fixes, for example due to
            multipath or a clock offset. Averaging cannot reduce it, so it is added to the track's covariance. Use 1 if
            successive fixes hardly vary.
        max_gap_s: time without a fix after which the track restarts.
        imm: the parameters of the interacting multiple model filter.

    Attributes:
        late: number of fixes that came too late to be used.
    """

    def __init__(self, *, shared_error: float = 0.5, max_gap_s: float = GAP_S, imm: ImmFilter | None = None) -> None:
        if not (0 <= shared_error <= 1 and max_gap_s > 0):
            raise CaptureError(
                f"shared_error must be from 0 to 1, and max_gap_s above 0, but they are {shared_error} and {max_gap_s}"
            )
        self._shared_error = shared_error
        self._max_gap_s = max_gap_s
        self._imm = imm or ImmFilter()
        self._steps: list[_Step] = []
        self._late_in_a_row = 0
        self.late = 0

    def __repr__(self) -> str:
        return f"Track(shared_error={self._shared_error:g}, max_gap_s={self._max_gap_s:g})"

    @overload
    def update(self, result: LocalizationResult | SampleResult, /) -> TrackPoint: ...

    @overload
    def update(self, time_s: float, latitude: float, longitude: float, covariance_m2: ArrayLike) -> TrackPoint: ...

    def update(
        self,
        time_s: float | LocalizationResult | SampleResult,
        latitude: float | None = None,
        longitude: float | None = None,
        covariance_m2: ArrayLike | None = None,
    ) -> TrackPoint:
        """Add a fix, given as a result or as four values, and return the track's latest point.

        A duplicate fix is ignored. A late fix is inserted in time order, or counted in `late` if it is too old.
        An unflagged result that redundant receivers confirm is almost never treated as an outlier.

        Args:
            time_s: the time of the transmission, in seconds from any origin. Alternatively, pass a result as the only
                argument. Its `capture_time` is used or, failing that, the time at which it was located.
            latitude: degrees north, WGS84.
            longitude: degrees east.
            covariance_m2: [[ee, en], [en, nn]], east and north, as in a result.

        Raises:
            CaptureError: a value is not valid; the track is unchanged.
        """
        if isinstance(time_s, LocalizationResult | SampleResult):
            result, position = time_s, time_s.position
            seconds = parse_datetime_ns(result.capture_time or result.timestamp) / NANOSECONDS
            fix = _checked(seconds, position.latitude, position.longitude, result.covariance_m2)
            return self._add(fix._replace(is_confirmed=_is_confirmed(result)))
        if latitude is None or longitude is None or covariance_m2 is None:
            raise TypeError(
                "update() takes either a result, or all four of time_s, latitude, longitude and covariance_m2"
            )
        return self._add(_checked(time_s, latitude, longitude, covariance_m2))

    def _add(self, fix: _Observation) -> TrackPoint:
        steps = self._steps
        if steps and fix.time_s <= steps[-1].fix.time_s and any(step.fix[:3] == fix[:3] for step in steps):
            return steps[-1].shown
        place = bisect_right(steps, fix.time_s, key=lambda step: step.fix.time_s)
        self._late_in_a_row = self._late_in_a_row + 1 if place < len(steps) else 0
        if self._late_in_a_row and self._misdated(place, fix):
            self._late_in_a_row = 0
            del steps[place:]
        elif steps and not place and (steps[0].point.fixes > 1 or steps[0].fix.time_s - fix.time_s > self._max_gap_s):
            self.late += 1
            return steps[-1].shown
        pending = [fix, *(step.fix for step in steps[place:])]
        del steps[place:]
        for observation in pending:
            steps.append(self._step(steps[-1] if steps else None, observation))
        del steps[:-_HISTORY]
        return steps[-1].shown

    def _misdated(self, place: int, late: _Observation) -> bool:
        """Return whether the fix `late` only seems late because the stored fixes have times too far in the future.

        `place` is the index of the first stored fix whose time is after that of `late`.
        """
        if self._late_in_a_row >= _LATE_IN_A_ROW:
            return True
        if self._late_in_a_row == 1 or not place:
            return False
        interval_s = (late.time_s - self._steps[0].fix.time_s) / place
        # They lead by more fixes than could be put into their places.
        return self._steps[place].fix.time_s - late.time_s > _HISTORY * interval_s

    def _step(self, last: _Step | None, fix: _Observation) -> _Step:
        """Return the track's state after a fix.

        Consecutive outliers form a competing track, which takes over once it has enough consistent fixes.
        """
        if last is None or fix.time_s - last.fix.time_s > self._max_gap_s:
            return self._first(fix)
        step = self._filtered(last, fix)
        rival = last.rival and self._filtered(last.rival, fix)
        if rival and rival.support < rival.point.fixes:
            rival = None
        if rival and rival.support > min(last.support, _ESTABLISHED):
            return rival
        if step.support > last.support:
            return step
        rival = rival or self._first(fix)
        if step.support >= _ESTABLISHED:
            return step._replace(rival=rival)
        # Either may be right, so the covariance covers both.
        apart_m, _ = _seen_from(step.point, rival.point.latitude, rival.point.longitude)
        chance = rival.support / (rival.support + step.support)
        covariance = _tuples(step.point.covariance_m2 + chance * np.outer(apart_m, apart_m))
        speed_sigma_m_s = max(step.point.speed_sigma_m_s, rival.point.speed_sigma_m_s)
        point = replace(step.point, covariance_m2=covariance, speed_sigma_m_s=speed_sigma_m_s)
        return step._replace(point=point, rival=rival)

    def _first(self, fix: _Observation) -> _Step:
        state = self._imm.start(fix.covariance_m2)
        point = TrackPoint(*fix[:3], _tuples(fix.covariance_m2), 0.0, 0.0, 1, _speed_sigma_m_s(state.merged()[1]))
        return _Step(fix, state, point, support=1)

    def _filtered(self, last: _Step, fix: _Observation) -> _Step:
        position_m, back = _seen_from(last.point, fix.latitude, fix.longitude)
        covariance_m2 = back @ fix.covariance_m2 @ back.T
        predicted = self._imm.predict(last.state, fix.time_s - last.fix.time_s)
        state = self._imm.update(predicted, position_m, covariance_m2, _DOUBT_IF_CONFIRMED if fix.is_confirmed else 1.0)
        centre_m = state.weights @ state.means[:, :2]
        line = geodesic_from(last.point.latitude, last.point.longitude, *centre_m.tolist())
        state = state.moved(centre_m, line.turn_deg)
        mean, spread = state.merged()
        velocity_m_s = mean[2:].tolist()
        point = TrackPoint(
            time_s=fix.time_s,
            latitude=line.latitude_deg,
            longitude=line.longitude_deg,
            covariance_m2=_tuples(spread[:2, :2] + self._shared_error * fix.covariance_m2),
            speed_m_s=math.hypot(*velocity_m_s),
            course_deg=(math.degrees(math.atan2(*velocity_m_s)) + 360) % 360,
            fixes=last.point.fixes + 1,
            speed_sigma_m_s=_speed_sigma_m_s(spread),
        )
        expected = predicted.sigmas_from(position_m, covariance_m2) <= _OUTLIER_SIGMAS
        return _Step(fix, state, point, last.support + 1 if expected else last.support)


def _is_confirmed(result: LocalizationResult | SampleResult) -> bool:
    """Return whether a fix has redundant receivers, a consistency check, and no flag other than `stale`."""
    is_tested = result.quality is not None and result.quality.consistency is not None
    return is_tested and len(result.receivers_used) > UNKNOWNS and set(result.flags) <= {"stale"}


def _speed_sigma_m_s(covariance: Array) -> float:
    """Return the velocity's standard deviation along its major axis, from the state covariance (4, 4)."""
    return math.sqrt(max(_eigenvalues(covariance[2:, 2:])[1], 0.0))


def _seen_from(origin: TrackPoint, latitude: float, longitude: float) -> tuple[Array, Array]:
    """Return a position in metres east and north of `origin`, and the rotation from its local axes to the origin's."""
    line = geodesic_between(origin.latitude, origin.longitude, latitude, longitude)
    return np.array([line.east_m, line.north_m]), rotation(-line.turn_deg)


def _checked(time_s: float, latitude: float, longitude: float, covariance_m2: ArrayLike) -> _Observation:
    if not (math.isfinite(time_s) and abs(latitude) <= 90 and abs(longitude) <= 180):  # noqa: PLR2004 - degrees
        raise CaptureError(f"invalid time or coordinates: time {time_s} s, latitude {latitude}, longitude {longitude}")
    try:
        covariance = np.array(covariance_m2, np.float64)
    except TypeError, ValueError:
        covariance = np.empty(0)
    if covariance.shape != (2, 2) or not all(map(math.isfinite, covariance.flat)):
        raise CaptureError(
            f"covariance_m2 must be a 2 x 2 matrix of finite numbers (east, north), not {covariance_m2!r}"
        )
    covariance = (covariance + covariance.T) / 2
    least, greatest = _eigenvalues(covariance)
    floor = max(_LEAST_VARIANCE_M2, _LEAST_VARIANCE_RATIO * greatest)
    if least < -floor:
        raise CaptureError(f"covariance_m2 {covariance.tolist()} has a negative variance in one direction")
    if least < floor:
        covariance += (floor - least) * np.eye(2)
    return _Observation(time_s, latitude, longitude, covariance)


def _eigenvalues(covariance: Array) -> tuple[float, float]:
    """Return the least and the greatest variance of a covariance (2, 2) in any direction."""
    (east, cross), (_, north) = covariance.tolist()
    mean, radius = (east + north) / 2, math.hypot((east - north) / 2, cross)
    return mean - radius, mean + radius


def _tuples(covariance: Array) -> tuple[tuple[float, float], tuple[float, float]]:
    (east, cross), (_, north) = covariance.tolist()
    return (east, cross), (cross, north)
