"""The track of one transmitter on the Earth, from fixes that may come late or twice. See docs/methods.md, "Tracks"."""

import math
from bisect import bisect_right
from dataclasses import dataclass, replace
from typing import Final, NamedTuple, overload

import numpy as np
from geographiclib.geodesic import Geodesic
from numpy.typing import ArrayLike

from heimdall.errors import CaptureError
from heimdall.tracking.imm import Array, ImmFilter, Mixture
from heimdall.wire.events import SampleResult
from heimdall.wire.result import LocalizationResult
from heimdall.wire.time import NANOSECONDS, parse_datetime_ns

_HISTORY: Final = 16
"""Fixes that are kept, so that a late one can be put into its place. Chosen to cover 3 s at five fixes a second."""
_LATE_IN_A_ROW: Final = 8
"""After so many late fixes in a row, the source's time has gone back, as when a recording is published again.
Chosen as half the history: more than a few redelivered jobs, and under 2 s at five fixes a second."""
GAP_S: Final = 600.0
"""Chosen as most of the filter's 1,000 s between changes of motion: after it, an old speed says little."""
_OUTLIER_SIGMAS: Final = 5.0
"""From the prediction. A normal error in two dimensions is farther in exp(-5²/2), or 4 of a million fixes."""
_ESTABLISHED: Final = 3
"""Fixes that agree. Two fix a speed, so the third is the first to confirm a track."""
_UNKNOWNS: Final = 3
"""East, north and the time of transmission. Further receivers are spare: they check the fix."""
_DOUBT_IF_CONFIRMED: Final = 1e-5
"""Factor on the chance of an outlier, if spare receivers confirm a fix. Chosen so that a step after a long rest is
believed, and a leap that no transmitter could make is not."""
_KNOWN_SIGMAS: Final = 3.0
"""A transmitter moves if its speed exceeds so many sigmas. Its course is then known to 20°."""
_KNOWN_M_S: Final = 1.0
"""A speed with a smaller sigma is known, even if it may be zero: that tells a walk from a ride."""
_LEAST_VARIANCE_M2: Final = 1e-6
"""A millimetre squared: below any radio fix, and it keeps a covariance of zero invertible."""
_LEAST_VARIANCE_RATIO: Final = 1e-10
"""Of a covariance's two axes. Inverting such a needle leaves six of float64's sixteen digits."""


@dataclass(frozen=True, slots=True)
class TrackPoint:
    """Where a track is at the time of its latest fix.

    Attributes:
        time_s: of that fix.
        latitude: degrees north, WGS84.
        longitude: degrees east.
        covariance_m2: [[ee, en], [en, nn]], east and north.
        speed_m_s: over the ground; meaningless unless `speed_known`.
        course_deg: clockwise from true north; meaningless unless `course_known`.
        fixes: number of fixes since the track began.
        speed_sigma_m_s: standard deviation of the velocity, in the direction in which it is known least.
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
        """Whether the transmitter clearly moves."""
        return self.speed_m_s > _KNOWN_SIGMAS * self.speed_sigma_m_s

    @property
    def speed_known(self) -> bool:
        """Whether it clearly moves, or clearly is slow."""
        return self.course_known or self.speed_sigma_m_s < _KNOWN_M_S


class _Observation(NamedTuple):
    time_s: float
    latitude: float
    longitude: float
    covariance_m2: Array
    is_confirmed: bool = False


class _Step(NamedTuple):
    """A fix, and the track after it. The state's origin is the point, so the plane travels with the track.

    Attributes:
        support: number of its fixes that were no outliers.
        rival: the track of the latest fixes, if they were outliers.
    """

    fix: _Observation
    state: Mixture
    point: TrackPoint
    support: int
    rival: "_Step | None" = None

    @property
    def shown(self) -> TrackPoint:
        """The point to report. Two fixes cannot tell motion from an outlier, so until the third it is the fix."""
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
    """Follows one transmitter, at rest or fast, and rejects outliers.

    Args:
        shared_error: the part of a fix's covariance that neighbouring fixes share, such as that of echoes or a clock's
            offset. Averaging cannot reduce it, so it is added to the track's covariance. Use 1 if fixes hardly vary.
        max_gap_s: time without a fix after which the track begins again.
        imm: parameters of the filter.

    Attributes:
        late: number of fixes that came too late to be used.
    """

    def __init__(self, *, shared_error: float = 0.5, max_gap_s: float = GAP_S, imm: ImmFilter | None = None) -> None:
        if not (0 <= shared_error <= 1 and max_gap_s > 0):
            raise CaptureError(f"shared_error must be 0 to 1 and max_gap_s above 0, not {shared_error}, {max_gap_s}")
        self._shared_error = shared_error
        self._max_gap_s = max_gap_s
        self._imm = imm or ImmFilter()
        self._steps: list[_Step] = []
        self._late_in_a_row = 0
        self.late = 0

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

        A repeated fix changes nothing. A late one is put into its place, or counted in `late` if it is too old.
        A result without flags, whose spare receivers agree, is hardly ever taken for an outlier.

        Args:
            time_s: of the transmission, seconds from any origin. Or a result, alone: its time is its `capture_time`,
                else the time at which it was located.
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
            raise TypeError("update() takes a result, or time_s, latitude, longitude and covariance_m2")
        return self._add(_checked(time_s, latitude, longitude, covariance_m2))

    def _add(self, fix: _Observation) -> TrackPoint:
        steps = self._steps
        if any(step.fix[:3] == fix[:3] for step in steps):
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
        for one in pending:
            steps.append(self._step(steps[-1] if steps else None, one))
        del steps[:-_HISTORY]
        return steps[-1].shown

    def _misdated(self, place: int, late: _Observation) -> bool:
        """Whether the fixes from `place` on are ahead of the source's time, rather than this one behind it."""
        if self._late_in_a_row >= _LATE_IN_A_ROW:
            return True
        if self._late_in_a_row == 1 or not place:
            return False
        interval_s = (late.time_s - self._steps[0].fix.time_s) / place
        # They lead by more fixes than could be put into their places.
        return self._steps[place].fix.time_s - late.time_s > _HISTORY * interval_s

    def _step(self, last: _Step | None, fix: _Observation) -> _Step:
        """The track after a fix. Outliers in a row form a rival track, which takes over if it is better supported."""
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
        east_m, north_m = centre_m = state.weights @ state.means[:, :2]
        origin = last.point.latitude, last.point.longitude
        line = Geodesic.WGS84.Direct(*origin, math.degrees(math.atan2(east_m, north_m)), math.hypot(east_m, north_m))
        state = state.moved(centre_m, _rotation(line["azi2"] - line["azi1"]))
        mean, spread = state.merged()
        point = TrackPoint(
            time_s=fix.time_s,
            latitude=line["lat2"],
            longitude=line["lon2"],
            covariance_m2=_tuples(spread[:2, :2] + self._shared_error * fix.covariance_m2),
            speed_m_s=math.hypot(*mean[2:]),
            course_deg=(math.degrees(math.atan2(*mean[2:])) + 360) % 360,
            fixes=last.point.fixes + 1,
            speed_sigma_m_s=_speed_sigma_m_s(spread),
        )
        expected = predicted.sigmas_from(position_m, covariance_m2) <= _OUTLIER_SIGMAS
        return _Step(fix, state, point, last.support + expected)


def _is_confirmed(result: LocalizationResult | SampleResult) -> bool:
    """Whether more receivers agree on a fix than it needs. That it was stale when located says nothing against it."""
    is_tested = result.quality is not None and result.quality.consistency is not None
    return is_tested and len(result.receivers_used) > _UNKNOWNS and set(result.flags) <= {"stale"}


def _speed_sigma_m_s(covariance: Array) -> float:
    """From the covariance (4, 4) of position and velocity."""
    (east, cross), (_, north) = covariance[2:, 2:].tolist()
    return math.sqrt(max((east + north) / 2 + math.hypot((east - north) / 2, cross), 0.0))


def _seen_from(origin: TrackPoint, latitude: float, longitude: float) -> tuple[Array, Array]:
    """A place in metres east and north of a point, and the rotation from its own east and north into those."""
    line = Geodesic.WGS84.Inverse(origin.latitude, origin.longitude, latitude, longitude)
    return _rotation(line["azi1"]) @ [0, line["s12"]], _rotation(line["azi1"] - line["azi2"])


def _checked(time_s: float, latitude: float, longitude: float, covariance_m2: ArrayLike) -> _Observation:
    if not (math.isfinite(time_s) and abs(latitude) <= 90 and abs(longitude) <= 180):  # noqa: PLR2004 - degrees
        raise CaptureError(f"no time and place on Earth: {time_s} s, latitude {latitude}, longitude {longitude}")
    try:
        covariance = np.array(covariance_m2, np.float64)
    except (TypeError, ValueError):
        covariance = np.empty(0)
    if covariance.shape != (2, 2) or not np.isfinite(covariance).all():
        raise CaptureError(f"covariance_m2 must be finite [[ee, en], [en, nn]], not {covariance_m2!r}")
    covariance = (covariance + covariance.T) / 2
    least, greatest = np.linalg.eigvalsh(covariance)
    floor = max(_LEAST_VARIANCE_M2, _LEAST_VARIANCE_RATIO * greatest)
    if least < -floor:
        raise CaptureError(f"covariance_m2 {covariance.tolist()} has a negative variance in one direction")
    return _Observation(time_s, latitude, longitude, covariance + max(0.0, floor - least) * np.eye(2))


def _rotation(clockwise_deg: float) -> Array:
    """The matrix that turns a vector (east, north) clockwise."""
    sine, cosine = math.sin(math.radians(clockwise_deg)), math.cos(math.radians(clockwise_deg))
    return np.array([[cosine, sine], [-sine, cosine]])


def _tuples(covariance: Array) -> tuple[tuple[float, float], tuple[float, float]]:
    (east, cross), (_, north) = covariance.tolist()
    return (east, cross), (cross, north)
