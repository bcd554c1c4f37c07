"""Time stamps are located many at once, each as if alone; impossible stamps and shared sites are named."""

import numpy as np
import pytest

import heimdall
from heimdall.errors import CaptureError, LocalizationError
from heimdall.wire.job import Arrivals
from tests.support.networks import NS_PER_M, UNIX_NS, Layout, builtin

VARYING = {"job_id", "timestamp", "age_ms", "inference_time_ms", "timings_ms", "geojson"}


def stamped(layout, changed=(), **fields):
    """A job with stamps in Unix time, of which some are replaced: index → function of the right one."""
    stamps = [UNIX_NS + round(length_m * NS_PER_M) for length_m in layout.ground_m()]
    for index, change in dict(changed).items():
        stamps[index] = change(stamps[index])
    return Arrivals(
        receivers=[one | {"arrival_ns": at} for one, at in zip(layout.receivers(), stamps, strict=True)], **fields
    )


def codes(fix):
    """The text of each warning, by its code."""
    return {one.code: one.detail for one in fix.warnings}


def test_many_at_once_are_what_each_is_alone():
    """In their order, with any number of receivers, across batches, and with errors and a capture in between."""
    rng = np.random.default_rng(0)
    layouts = [Layout.random(rng, int(count), 50e3, (0, 1.5)) for count in rng.integers(2, 9, 300)]
    jobs = [one.arrivals(one.ground_m(), rng=rng) for one in layouts]
    layout = Layout.random(rng, 4, 50e3)
    jobs[100] = layout.capture(layout.ground_m())
    found = list(builtin().locate_many(iter(jobs)))
    assert len(found) == len(jobs)
    assert {type(one) for one in found} == {heimdall.LocalizationResult, LocalizationError}
    for job, together in list(zip(jobs, found, strict=True))[::4]:
        if isinstance(together, LocalizationError):
            assert "at least 3 receivers, the job has 2" in together.problem.detail
        else:
            assert together.model_dump(exclude=VARYING) == builtin().request(job).model_dump(exclude=VARYING)


def test_a_table_is_located_with_what_its_reader_left_out(tmp_path):
    """An unknown gateway is named in the fix; a transmission with too few stamps gives its error in its place."""
    layout = Layout.random(np.random.default_rng(1), 4, 50e3)
    job = stamped(layout)
    rows = [f"good,{one.id},{one.arrival_ns}" for one in job.receivers] + [f"good,stranger,{UNIX_NS}", "bad,nobody,5"]
    (tmp_path / "stamps.csv").write_text("\n".join(["transmission,receiver,arrival_ns", *rows]))
    table = heimdall.read_arrivals(tmp_path / "stamps.csv", [heimdall.Receiver(**one) for one in layout.receivers()])
    good, bad = builtin().locate_many(table)
    assert layout.error_m(good) < 20
    assert [one.id for one in good.receivers_ignored] == ["stranger"]
    assert isinstance(bad, CaptureError)


def test_one_id_cannot_name_many_jobs():
    """It would be ignored otherwise."""
    with pytest.raises(CaptureError, match="job_id names one job"):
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
def test_stamps_that_no_position_could_explain_are_left_out(count, changed):
    """The others give their fix, without losing digits to the distant ones."""
    layout = Layout.random(np.random.default_rng(3), count, 50e3, (0, 0.3))
    fix = builtin().request(stamped(layout, changed))
    names = [f"rx{index}" for index in changed]
    assert min(layout.error_m(one) for one in (fix, fix.second_position or fix)) < 50
    assert [one.id for one in fix.receivers_ignored] == names
    assert f"left out {', '.join(names)}," in codes(fix)["receiver_left_out"]
    assert all(one.heard for one in fix.arrivals)


def test_without_an_impossible_stamp_too_few_may_be_left():
    """The error names the receiver."""
    layout = Layout.random(np.random.default_rng(3), 3, 50e3)
    with pytest.raises(LocalizationError, match="time stamps of rx1, and too few are left"):
        builtin().request(stamped(layout, {1: lambda at: at + 10**9}))


def test_a_late_echo_and_a_sky_wave_are_possible():
    """Neither is left out before solving."""
    layout = Layout.of([(0, 0), (2e3, 0), (0, 2e3), (2e3, 2e3)], (500, 800))
    for job in (
        stamped(layout, {3: lambda at: at + 20_000}),
        stamped(layout, {3: lambda at: at + 2 * 10**6}, center_frequency=7e6),
    ):
        assert not builtin().request(job).receivers_ignored


@pytest.mark.parametrize("places_m", [[(0, 0)] * 4, [(0, 0), (5, 0), (40e3, 0)], [(0, 0), (0, 0), (9e3, 0), (9e3, 3)]])
def test_receivers_at_fewer_than_three_sites_give_no_fix(places_m):
    """Their stamps agree with a whole line of positions."""
    with pytest.raises(LocalizationError, match=r"rx0, rx1.* are at the same site, and count as one"):
        builtin().request(stamped(Layout.of(places_m, (5e3, 20e3))))


def test_a_second_receiver_at_a_site_does_not_shrink_the_ellipse():
    """Nor does it make three sites checkable."""
    places_m = [(0, 0), (40e3, 0), (20e3, 35e3)]
    three, four = (builtin().request(stamped(Layout.of(one, (18e3, 12e3)))) for one in (places_m, [*places_m, (2, 0)]))
    assert four.ellipse.area_m2 == pytest.approx(three.ellipse.area_m2, rel=0.01)
    assert four.quality.notes == ["rx0, rx3 are at the same site, and count as one", *three.quality.notes]


def test_anchors_in_a_room_are_sites_of_their_own():
    """Metres are enough where clocks are good to centimetres."""
    layout = Layout.of([(0, 0), (4, 0), (0, 3), (4, 3)], (1, 2))
    assert builtin().request(layout.arrivals(layout.ground_m(), sigma_ns=0.1)).quality.notes == []
