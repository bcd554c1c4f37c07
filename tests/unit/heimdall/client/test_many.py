"""Tests for locating batches of timestamp jobs, including impossible timestamps and co-located receivers."""

import numpy as np
import pytest

import heimdall
from heimdall.errors import CaptureError, LocalizationError
from heimdall.wire.job import Arrivals
from tests.support.networks import NS_PER_M, UNIX_NS, Layout, builtin

VARYING = {"job_id", "timestamp", "age_ms", "inference_time_ms", "timings_ms", "geojson"}


def stamped(layout, changed=(), **fields):
    """Return a job with Unix timestamps.

    `changed` maps a receiver's index to a function that corrupts its timestamp.
    """
    stamps = [UNIX_NS + round(length_m * NS_PER_M) for length_m in layout.ground_m()]
    for index, change in dict(changed).items():
        stamps[index] = change(stamps[index])
    return Arrivals(
        receivers=[rx | {"arrival_ns": at} for rx, at in zip(layout.receivers(), stamps, strict=True)], **fields
    )


def codes(fix):
    """Return the text of each warning, keyed by its code."""
    return {warning.code: warning.detail for warning in fix.warnings}


def test_locate_many_gives_the_same_results_as_single_requests():
    """Results keep their order in a mix of receiver counts, failing jobs and an IQ capture."""
    rng = np.random.default_rng(0)
    layouts = [Layout.random(rng, int(count), 50e3, (0, 1.5)) for count in rng.integers(2, 9, 300)]
    jobs = [network.arrivals(network.ground_m(), rng=rng) for network in layouts]
    layout = Layout.random(rng, 4, 50e3)
    jobs[100] = layout.capture(layout.ground_m())
    found = list(builtin().locate_many(iter(jobs)))
    assert len(found) == len(jobs)
    assert {type(outcome) for outcome in found} == {heimdall.LocalizationResult, LocalizationError}
    for job, together in list(zip(jobs, found, strict=True))[::4]:
        if isinstance(together, LocalizationError):
            assert "at least 3 receivers, but the job has 2" in together.problem.detail
        else:
            assert together.model_dump(exclude=VARYING) == builtin().request(job).model_dump(exclude=VARYING)


def test_problems_found_while_reading_a_table_appear_in_the_results(tmp_path):
    """An unknown receiver is listed as ignored, and an unusable transmission yields an error instead of a fix."""
    layout = Layout.random(np.random.default_rng(1), 4, 50e3)
    job = stamped(layout)
    rows = [f"good,{rx.id},{rx.arrival_ns}" for rx in job.receivers] + [f"good,stranger,{UNIX_NS}", "bad,nobody,5"]
    (tmp_path / "stamps.csv").write_text("\n".join(["transmission,receiver,arrival_ns", *rows]))
    table = heimdall.read_arrivals(tmp_path / "stamps.csv", [heimdall.Receiver(**rx) for rx in layout.receivers()])
    good, bad = builtin().locate_many(table)
    assert layout.error_m(good) < 20
    assert [rx.id for rx in good.receivers_ignored] == ["stranger"]
    assert isinstance(bad, CaptureError)


def test_locate_many_rejects_the_job_id_option():
    """`job_id` cannot apply to several jobs, so it is rejected rather than ignored."""
    with pytest.raises(CaptureError, match="cannot share one job_id"):
        next(builtin().locate_many([], job_id="a"))


@pytest.mark.parametrize(
    ("count", "changed"),
    [
        (4, {0: lambda at: at - 10**9}),
        (4, {2: lambda at: at + 2 * 10**6}),
        (6, {0: lambda _: 0}),
        (5, {0: lambda _: 0, 3: lambda _: 0}),
        (7, {0: lambda _: 0, 1: lambda at: at + 10**9, 2: lambda at: at - 18 * 10**9, 3: lambda at: at // 1000}),
    ],
)
def test_physically_impossible_timestamps_are_excluded(count, changed):
    """Physically impossible timestamps are excluded, and the remaining receivers give an accurate fix.

    Even huge outliers cause no loss of numerical precision.
    """
    layout = Layout.random(np.random.default_rng(3), count, 50e3, (0, 0.3))
    fix = builtin().request(stamped(layout, changed))
    names = [f"rx{index}" for index in changed]
    assert min(layout.error_m(candidate) for candidate in (fix, fix.second_position or fix)) < 50
    assert [rx.id for rx in fix.receivers_ignored] == names
    assert f"left out {', '.join(names)}," in codes(fix)["receiver_left_out"]
    assert all(arrival.heard for arrival in fix.arrivals)


@pytest.mark.parametrize("late_ns", [150, 800, -150])
def test_timestamp_that_no_echo_in_the_room_explains_is_excluded_by_name(late_ns):
    """In a room of 8 by 6 m, no path is 45 m longer than the direct one. The warning gives the error in ns."""
    layout = Layout.of([(0, 0), (8, 0), (8, 6), (0, 6)], (4, 3))
    fix = builtin().request(layout.arrivals(layout.ground_m() + late_ns / NS_PER_M * (np.arange(4) == 1), 0.33))
    assert layout.error_m(fix) < 0.1
    assert [rx.id for rx in fix.receivers_ignored] == ["rx1"]
    assert f"left out rx1, whose timestamp differs from the others by {late_ns:+} ns" in codes(fix)["receiver_left_out"]


@pytest.mark.parametrize("tag_m", [(1, 1), (1, 5), (2, 3), (3, 3), (5, 1)])
def test_healthy_receiver_is_not_blamed_if_half_of_a_rooms_receivers_are_late(tag_m):
    """Either half may be wrong, so none is called impossible."""
    layout = Layout.of([(0, 0), (6, 0), (6, 6), (0, 6)], tag_m)
    fix = builtin().request(layout.arrivals(layout.ground_m() + np.array([0, 105, 105, 0]) / NS_PER_M, 0.3))
    assert "no position could explain" not in str(codes(fix))


def test_long_echo_in_a_room_does_not_cost_three_receivers_their_fix():
    """Leaving it out would refuse a job that earlier releases answered with a flag."""
    layout = Layout.of([(0, 0), (6, 0), (6, 6)], (3, 2))
    fix = builtin().request(layout.arrivals(layout.ground_m() + np.array([0, 60, 0]), 0.3))
    assert "inconsistent" in fix.flags
    assert not fix.receivers_ignored


def test_job_fails_if_too_few_receivers_remain_after_excluding_an_impossible_timestamp():
    """The error identifies the receiver whose timestamp was excluded."""
    layout = Layout.random(np.random.default_rng(3), 3, 50e3)
    with pytest.raises(LocalizationError, match="timestamps of rx1 differ from the others"):
        builtin().request(stamped(layout, {1: lambda at: at + 10**9}))


def test_delays_from_multipath_or_sky_wave_are_not_treated_as_impossible():
    """A timestamp that is 20 µs late, 2 ms on short wave or 25 m in a room, is not excluded before solving."""
    layout = Layout.of([(0, 0), (2e3, 0), (0, 2e3), (2e3, 2e3)], (500, 800))
    room = Layout.of([(0, 0), (8, 0), (8, 6), (0, 6)], (1, 1))
    for job in (
        room.arrivals(room.ground_m() + np.array([0, 0, 25, 0]), 0.33),
        stamped(layout, {3: lambda at: at + 20_000}),
        stamped(layout, {3: lambda at: at + 2 * 10**6}, center_frequency=7e6),
    ):
        reasons = {receiver.reason for receiver in builtin().request(job).receivers_ignored}
        assert reasons <= {"its time of arrival contradicts the others"}


@pytest.mark.parametrize("places_m", [[(0, 0)] * 4, [(0, 0), (5, 0), (40e3, 0)], [(0, 0), (0, 0), (9e3, 0), (9e3, 3)]])
def test_receivers_at_fewer_than_three_sites_give_no_fix(places_m):
    """Receivers at only one or two distinct sites cannot determine a position, so the job fails."""
    with pytest.raises(LocalizationError, match=r"rx0, rx1.* are at the same site, so they count as one"):
        builtin().request(stamped(Layout.of(places_m, (5e3, 20e3))))


def test_a_second_receiver_at_a_site_does_not_shrink_the_ellipse():
    """A co-located fourth receiver adds neither accuracy nor the redundancy needed for a consistency check."""
    places_m = [(0, 0), (40e3, 0), (20e3, 35e3)]
    three, four = (
        builtin().request(stamped(Layout.of(sites_m, (18e3, 12e3), origin=(48.01234, 9.05678))))
        for sites_m in (places_m, [*places_m, (2, 0)])
    )
    assert four.ellipse.area_m2 == pytest.approx(three.ellipse.area_m2, rel=0.01)
    assert four.quality.notes == ["rx0, rx3 are at the same site, so they count as one receiver", *three.quality.notes]


def test_indoor_anchors_metres_apart_count_as_separate_sites():
    """Receivers a few metres apart are distinct sites if their timing is accurate to centimetres."""
    layout = Layout.of([(0, 0), (4, 0), (0, 3), (4, 3)], (1, 2))
    assert "same site" not in str(builtin().request(layout.arrivals(layout.ground_m(), sigma_ns=0.1)).quality.notes)
