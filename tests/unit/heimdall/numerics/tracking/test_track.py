import re

import numpy as np
import pytest
from filterpy.common import Q_continuous_white_noise
from filterpy.kalman import KalmanFilter
from geographiclib.geodesic import Geodesic

from bench.accuracy.tracks import read_series, score, simulate
from heimdall import CaptureError, Track
from heimdall.numerics.tracking.imm import ImmFilter
from heimdall.numerics.tracking.tracks import Tracks
from heimdall.output.event_data import format_motion
from heimdall.wire.time import format_datetime_ns
from tests.support.fake_worker import result
from tests.support.networks import Layout, builtin
from tests.support.real_data import real_data

C = [[100.0, 20.0], [20.0, 50.0]]


def distance_m(point, latitude, longitude):
    """Return the distance in metres from a track point to a position."""
    return Geodesic.WGS84.Inverse(point.latitude, point.longitude, latitude, longitude)["s12"]


def test_single_model_imm_filter_equals_a_kalman_filter():
    """The mean and covariance match filterpy's Kalman filter after every step."""
    imm = ImmFilter(acceleration_noise=(3.0,), speed_sigma_m_s=(15.0,), noise_hypotheses=((1.0, 1.0),))
    state = imm.start(np.array(C))
    reference = KalmanFilter(dim_x=4, dim_z=2)
    reference.x, reference.P, reference.H = np.zeros(4), state.covariances[0].copy(), np.eye(2, 4)
    random = np.random.default_rng(1)
    for step in range(30):
        dt, position = random.uniform(0.1, 5), random.normal(size=2) * 10 + 20 * step
        state = imm.update(imm.predict(state, dt), position, np.array(C))
        noise = Q_continuous_white_noise(2, dt, 3.0, block_size=2, order_by_dim=False)
        reference.predict(F=np.eye(4) + dt * np.eye(4, k=2), Q=noise)
        reference.update(position, R=np.array(C))
        np.testing.assert_allclose(state.means[0], reference.x, rtol=1e-9)
        np.testing.assert_allclose(state.covariances[0], reference.P, rtol=1e-8, atol=1e-9)


@pytest.mark.parametrize(
    ("motion", "quantile", "ratio"),
    [({}, 0.5, 0.3), ({"speed_m_s": 200}, 0.5, 1.0), ({"speed_m_s": 15, "outliers": 0.15}, 0.9, 0.4)],
)
def test_track_is_more_accurate_than_the_raw_fixes(motion, quantile, ratio):
    """Tracking reduces errors and keeps its coverage at rest, at high speed and with gross outliers."""
    raw, track = score([simulate(seed, **motion) for seed in (100, 101)])
    assert np.quantile(track.error_m, quantile) <= ratio * np.quantile(raw.error_m, quantile)
    assert track.covered(0.9).mean() >= 0.85


def test_track_ellipses_stay_calibrated_on_real_fixes_with_correlated_errors():
    """Track ellipses keep their coverage on the moving POWDER transmitter and on windows of a DCF77 recording."""
    _, powder = score(list(read_series(real_data("tracks/powder/fixes.csv"))))
    assert (np.quantile(powder.error_m, [0.5, 0.9]) <= [103, 250]).all()
    assert 0.85 <= powder.covered(0.9).mean() <= 0.95
    _, dcf77 = score(list(read_series(real_data("tracks/dcf77/fixes.csv"))))
    assert dcf77.covered(0.9).mean() >= 0.9


def located(second, east_m, count=8, **changes):
    """Return a fix and its layout, for noise-free timestamps with a 5 ns sigma at a ring of receivers."""
    ring = 250 * np.exp(2j * np.pi * np.arange(count) / count)
    layout = Layout.of(np.column_stack([ring.real, ring.imag]), (east_m, 0))
    job = layout.arrivals(layout.ground_m(), 5.0, capture_time=format_datetime_ns(round(second * 1e9)))
    return builtin().request(job).model_copy(update=changes), layout


@pytest.mark.parametrize(
    ("count", "flags", "interval_s", "step_m", "is_followed"),
    [(8, [], 30, 20, True), (4, [], 30, 20, True), (3, [], 30, 20, False), (8, ["inconsistent"], 30, 20, False),
     (8, [], 0.1, 150, False)],
)  # fmt: skip
def test_track_follows_a_sudden_move_if_redundant_receivers_confirm_it(count, flags, interval_s, step_m, is_followed):
    """A jump after a rest is followed at once if four or more receivers agree and the speed is plausible."""
    track = Track()
    for number in range(6):
        track.update(located(number * interval_s, 0, count)[0])
    fix, layout = located(6 * interval_s, step_m, count, flags=flags)
    assert (distance_m(track.update(fix), *layout.truth) < 2) == is_followed


def test_speed_and_course_are_reported_only_when_the_fixes_determine_them():
    """A stationary transmitter with 60 m of jitter gets no course, but one moving at 250 m/s does."""
    noisy = [[900.0, 0.0], [0.0, 900.0]]
    resting, flying = Track(), Track()
    at_rest = [resting.update(step / 2, 45 + step % 2 * 5.4e-4, 7, noisy) for step in range(200)]
    in_flight = [flying.update(step, 45 + step * 2.25e-3, 7, noisy) for step in range(8)]
    assert not any(point.course_known for point in at_rest)
    assert [format_motion(point) for point in (*at_rest[:2], in_flight[0])] == [
        "1 fix, speed unknown",
        "2 fixes, speed unknown",
        "1 fix, speed unknown",
    ]
    assert at_rest[-1].speed_known
    assert re.fullmatch(r"8 fixes, 2[45]\d\.\d ± \d+\.\d m/s, course 0°", format_motion(in_flight[-1]))


@pytest.mark.parametrize("speed_m_s", [0, 1.5, 15, 200])
def test_speed_sigma_covers_the_actual_speed_error(speed_m_s):
    """From the third fix on, over 90 % of speed errors are within 2.5 sigma, even with outliers."""
    covered = []
    for seed in range(5):
        track, series = Track(), simulate(seed, speed_m_s=speed_m_s, outliers=0.05, count=80)
        for time_s, (east_m, north_m), _, covariance in zip(*series, strict=True):
            point = track.update(time_s, north_m / 110_574, east_m / 111_319, covariance)
            if point.fixes > 2:
                covered.append(abs(point.speed_m_s - speed_m_s) < 2.5 * point.speed_sigma_m_s)
    assert np.mean(covered) > 0.9


@pytest.mark.parametrize(("start", "course"), [((45, 7), 60), ((10, 179.5), 90), ((89.5, 20), 1)])
def test_speed_and_course_stay_accurate_on_a_long_flight(start, course):
    """Speed and course are correct across the antimeridian, and near a pole where the bearing changes quickly."""
    track, line = Track(), Geodesic.WGS84.Line(*start, course)
    for time_s in range(0, 600, 5):
        place = line.Position(250 * time_s)
        point = track.update(time_s, place["lat2"], place["lon2"], C)
    assert distance_m(point, place["lat2"], place["lon2"]) < 1
    assert point.speed_m_s == pytest.approx(250, abs=0.5)
    assert point.course_deg == pytest.approx(place["azi2"] % 360, abs=0.1)


def test_out_of_order_and_duplicate_fixes_give_the_same_track():
    """The order in which fixes arrive does not matter, as long as they fall within the stored history."""
    fixes = [(time_s, 45 + time_s * 1e-4, 7 + (time_s % 3) * 1e-4, C) for time_s in range(12)]
    ordered, shuffled = Track(), Track()
    expected = [ordered.update(*fix) for fix in fixes][-1]
    found = [shuffled.update(*fixes[index]) for index in (1, 0, 2, 2, 5, 3, 4, 6, 11, 7, 8, 0, 10, 9, 11)][-1]
    assert (found, shuffled.late) == (expected, 0)


def test_one_very_late_fix_is_ignored_but_many_restart_the_track():
    """A track ignores a single fix with a very old timestamp, but restarts after many such fixes.

    A single replayed job must not reset the track, and a wrong timestamp must not freeze it.
    """
    track = Track()
    latest = [track.update(5000 + time_s, 45, 7, C) for time_s in range(30)][-1]
    assert (track.update(0, 46, 8, C), track.late) == (latest, 1)
    point = [track.update(time_s, 46, 8, C) for time_s in range(1, 12)][-1]
    assert (point.time_s, distance_m(point, 46, 8)) == (11, pytest.approx(0, abs=0.01))


def test_track_recovers_from_a_wrong_position():
    """The track converges after a bad first fix, or after the transmitter reappears somewhere else."""
    for wrong in (1, 50):
        track = Track()
        for time_s in range(wrong):
            track.update(time_s, 45.1, 7, C)
        point = [track.update(wrong + time_s, 45, 7, C) for time_s in range(12)][-1]
        assert distance_m(point, 45, 7) < 20


@pytest.mark.parametrize("off_m", [300, 1000, 5000, 55_000])
@pytest.mark.parametrize("outlier", [0, 1])
def test_track_recovers_from_an_outlier_among_its_first_fixes(off_m, outlier):
    """After an early outlier the true position stays within five sigmas, and the sixth point is accurate again."""
    track = Track()
    for time_s in range(6):
        north_m = off_m if time_s == outlier else 0
        point = track.update(time_s, 45 + north_m / 111e3, 7, [[400, 0], [0, 400]])
        assert time_s == outlier or distance_m(point, 45, 7) <= 5 * point.covariance_m2[1][1] ** 0.5
    assert max(distance_m(point, 45, 7), point.covariance_m2[1][1] ** 0.5) < 30


@pytest.mark.parametrize(("ahead_s", "frozen"), [(3600, 1), (100, 1), (12, 7)])
def test_a_fix_from_the_future_does_not_freeze_the_track(ahead_s, frozen):
    """The track discards a fix dated slightly or far in the future, and keeps its earlier fixes."""
    track = Track()
    points = [track.update(k + ahead_s if k == 10 else k, 45 + k * 1e-4, 7, C) for k in range(20)]
    assert [point.time_s for point in points[11 + frozen :]] == list(range(11 + frozen, 20))
    assert (points[-1].fixes, distance_m(points[-1], 45.0019, 7) < 5) == (19, True)


def test_track_update_accepts_a_localization_result():
    """Passing a result is equivalent to passing its time, position and covariance."""
    fix = result("job", capture_time="1970-01-01T00:00:07Z")
    assert Track().update(fix) == Track().update(7, fix.position.latitude, fix.position.longitude, fix.covariance_m2)
    with pytest.raises(TypeError, match="takes either a result, or all four of time_s"):
        Track().update(7)


def test_track_restarts_after_a_long_gap():
    """After a gap of more than 600 s, the track restarts at the position of the new fix."""
    track = Track()
    track.update(0, 45, 7, C)
    point = track.update(601, 46, 8, C)
    assert (point.latitude, point.longitude, point.fixes) == (46, 8, 1)


@pytest.mark.parametrize(
    ("fix", "cause"),
    [
        ((float("nan"), 45, 7, C), "invalid time or coordinates"),
        ((0, 95, 7, C), "latitude 95"),
        ((0, 45, 7, 100), "matrix of finite numbers"),
        ((0, 45, 7, [[1, 5], [5, 1]]), "negative variance"),
    ],
)
def test_invalid_fixes_are_rejected(fix, cause):
    """An invalid time, position or covariance raises an error that explains the cause."""
    with pytest.raises(CaptureError, match=cause):
        Track().update(*fix)


def test_tracks_are_keyed_by_publisher_and_session_and_limited_in_number():
    """A duplicate job counts once, and the least recently updated track is evicted at the limit."""

    def fixes(job, session, publisher="ann"):
        changes = {"session_id": session, "publisher": publisher, "capture_time": f"2026-01-01T00:00:{job:02}Z"}
        point = tracks.update(result(f"job-{job}", **changes))
        return point and point.fixes

    tracks = Tracks(limit=2)
    assert [fixes(1, "a"), fixes(2, "a"), fixes(2, "a"), fixes(3, "a", "bob"), fixes(4, None)] == [1, 2, 2, 1, None]
    assert [fixes(5, "a"), fixes(6, "b"), fixes(7, "a"), fixes(8, "a", "bob"), len(tracks)] == [3, 1, 4, 1, 2]


@pytest.mark.parametrize("north_deg", [0.0005, 0.02, 1])
def test_second_track_point_equals_its_fix_and_has_no_speed(north_deg):
    """The second point of a track is at the position of the second fix, and has no speed.

    Two fixes are not enough to distinguish motion from noise or from an outlier.
    """
    track, covariance_m2 = Track(), [[400, 0], [0, 400]]
    track.update(0, 45, 7, covariance_m2)
    second = track.update(10, 45 + north_deg, 7, covariance_m2)
    assert (second.latitude, second.longitude, second.fixes, second.speed_known) == (45 + north_deg, 7, 2, False)
