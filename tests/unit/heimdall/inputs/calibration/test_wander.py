"""Tests for clock wander and for the uncertainty that a calibration reports."""

import csv
import json
from dataclasses import replace
from functools import partial

import numpy as np
import pytest
from scipy import stats
from typer.testing import CliRunner

from bench.accuracy import wander
from heimdall import Arrivals, Calibration, CaptureError, Point, receiver
from heimdall.inputs.calibration.fit import fit_clocks
from heimdall.inputs.calibration.lines import fit_lines
from heimdall.inputs.calibration.misfit import doubts
from heimdall.inputs.calibration.observations import Observations
from heimdall.inputs.calibration.position import out_of_reach
from heimdall.inputs.calibration.references import Reference
from heimdall.inputs.calibration.variances import Overrelaxation, own_variances
from heimdall.inputs.calibration.wander import _inverse, fit_wander
from heimdall.inputs.receivers.table import receivers_table
from heimdall_apps.cli.main import app
from tests.support.checkout import ROOT
from tests.unit.heimdall.inputs.calibration.test_fit import CLOCK, NOON_NS, arrival, references

FREE = ([1e6, -1e6, 3e5], [2, -3, 0.5])


def sigma_ns(fitted, time_s):
    """Return the timing uncertainty that the calibration adds to receiver A at `time_s`."""
    clock = fitted["A"].clock
    job = Arrivals(receivers=[arrival("A", 0, NOON_NS + round(time_s * 1e9 + clock.offset_ns), time_sigma_ns=0)])
    return Calibration({"A": clock}).correct(job).receivers[0].time_sigma_ns


def walking(wanders_ppb, noise_ns, seed=0):
    """Simulate 45 s of references received with wandering clocks.

    Return noisy references at intervals of 150 ms, and noise-free references halfway between them.
    """
    random, names = np.random.default_rng(seed), "ABCDEF"[: len(wanders_ppb)]
    drifts_ppb = np.cumsum(random.normal(size=(600, len(names))) * wanders_ppb * 0.075**0.5, axis=0)
    errors_ns = np.cumsum(drifts_ppb * 0.075, axis=0) + random.uniform(-1e5, 1e5, len(names))
    errors_ns[::2] += random.normal(0, noise_ns, errors_ns[::2].shape)
    found = [
        Reference(NOON_NS + step * 75_000_000, dict(zip(names, row, strict=True)), dict.fromkeys(names, 0.0))
        for step, row in enumerate(errors_ns)
    ]
    return found[::2], found[1:-1:2]


def left_ns(clocks, reference):
    """Return each receiver's residual error after correction, relative to the mean, and its reported sigma."""
    stated = [clocks[name].at(reference.time_ns + round(sent)) for name, sent in reference.sent_ns.items()]
    errors_ns = np.array(list(reference.sent_ns.values())) - [error_ns for error_ns, _ in stated]
    return errors_ns - errors_ns.mean(), [sigma for _, sigma in stated]


def test_sigma_grows_linearly_when_extrapolating_from_two_close_references():
    """The timing uncertainty grows linearly when the drift is extrapolated from two references.

    Each reference has a sigma of 100 ns, so their difference has a sigma of 140 ns. They are 0.1 s apart, so the drift
    is uncertain by 1.4 µs per second.
    """
    fitted = fit_clocks(references(*FREE, [0, 0.1], names="ABC"))
    assert sigma_ns(fitted, 0.05) < 100
    assert 28_000 < sigma_ns(fitted, 20) < 42_000


def test_long_gap_between_references_is_rejected_and_a_short_gap_interpolated():
    """Clocks are interpolated across a 70 s gap between references, but not across a 1,200 s gap.

    The clock frequency is modelled as a random walk whose variance grows by q per second. In the middle of a gap of T
    seconds, the timing sigma is then √(q·T³/48).
    """
    fitted = fit_clocks(references(*FREE, [0, 1200], names="ABC"))
    with pytest.raises(CaptureError, match="long gap between references at 2026-03-04T12:10"):
        sigma_ns(fitted, 600)
    assert sigma_ns(fitted, 1) < 500
    bridged_ns = sigma_ns(fit_clocks(references(*FREE, [0, 70], names="ABC")), 35)
    assert bridged_ns == pytest.approx((100 * 70**3 / 48) ** 0.5, rel=0.02)


def test_uncertainty_is_inflated_when_wander_is_estimated_from_few_references():
    """A clock's variance is inflated if its wander was estimated from only a few references.

    The inflation factor comes from Student's t distribution with 10 degrees of freedom: 4 from the data and 6 from the
    prior. The factor applies only to the part of the variance that wander causes. The linear fit has another 2 degrees
    of freedom, so that part is 4 / (4 + 2), or two thirds.
    """
    seen = Observations.of(references(*FREE, range(10), names="ABC"), "ABC", NOON_NS, 100.0)
    fitted = fit_wander(seen, fit_lines(seen, np.ones(3, bool)), np.ones(3, bool), 10.0)
    few, many = (replace(fitted, freedom=np.full(3, freedom)).at(np.array([30.0]))[1] for freedom in (4.0, 1e6))
    student = 2 * stats.f.ppf(0.95, 2, 10) / stats.chi2.ppf(0.95, 2)
    assert few / many == pytest.approx(1 + 2 / 3 * (student - 1), rel=1e-3)


def test_clock_with_a_small_drift_is_classified_as_free_running():
    """A drift of 0.1 ppm is detected, although it adds up to only 1.1 µs over the references."""
    fitted = fit_clocks(references([0, 200, -100], [0.1, 0, -0.1], range(12), noise_ns=100, names="ABC"))
    assert all(fit.free_running for fit in fitted.values())


def test_slowly_varying_reference_errors_are_not_mistaken_for_clock_drift():
    """GNSS clocks stay trusted when reference errors grow by 1 µs per hour, as they can with aircraft positions.

    A receiver that detects only one reference is trusted too.
    """
    found = references([0, 200, -100], [3e-4, 0, 0], range(0, 3600, 20), noise_ns=100, names="BCD")
    found[5].sent_ns["A"], found[5].sigma_ns["A"] = 50.0, 0.0
    fitted = fit_clocks(found)
    assert not any(fit.free_running for fit in fitted.values())
    assert sigma_ns(fitted, 3000) < 1000  # The creep itself.


def test_timing_sigma_includes_undetectable_drift_unless_clocks_are_declared_as_gnss():
    """The timing sigma allows for drift too small to detect, unless the clocks are declared as GNSS clocks.

    A drift of 0.01 ppm is hidden in the noise during calibration, but adds up to 15 µs after 25 minutes.
    """
    found = references([0, 200, -100], [0.01, 0, 0], range(12), noise_ns=100, names="ABC")
    assert not fit_clocks(found)["A"].free_running
    assert sigma_ns(fit_clocks(found), 5) < 100
    assert sigma_ns(fit_clocks(found), 1500) > 15_000
    assert sigma_ns(fit_clocks(found, gnss="ABC"), 1500) < 100


def test_saved_calibration_table_corrects_clock_wander(tmp_path):
    """Wander is estimated per clock and corrected to below the timestamp noise, with a realistic sigma."""
    found, between = walking([0.3, 0.3, 0.3, 0.3, 0.3, 5], noise_ns=0.15)
    fitted = fit_clocks(found, sigma_ns=0.15)
    assert [fit.wander_ppb for fit in fitted.values()] == pytest.approx([0.3] * 5 + [5], rel=0.4)
    listed = [receiver(name, latitude=0, longitude=0) for name in fitted]
    (tmp_path / "clocks.csv").write_text(receivers_table(listed, {name: fit.clock for name, fit in fitted.items()}))
    clocks = Calibration.read(tmp_path / "clocks.csv").clocks
    errors_ns, sigmas_ns = np.array([left_ns(clocks, reference) for reference in between]).swapaxes(0, 1)
    assert errors_ns.std() < 0.1
    assert 0.6 < np.sqrt(np.mean((errors_ns / sigmas_ns) ** 2)) < 1.2


@pytest.mark.slow
@pytest.mark.parametrize("wander_ppb", [1, 10])
def test_ellipses_keep_their_coverage_as_the_calibration_ages(wander_ppb):
    """Error ellipses keep their coverage as the time since the calibration grows.

    The test uses only three receivers, so the residuals of a fix cannot reveal a clock error.
    """
    covered = wander.coverage_by_age(partial(wander.random_walk, wander_ppb=wander_ppb), scenes=60, interval_s=1)
    assert min(covered) >= 0.85  # Two standard errors below 0.92.
    assert np.mean(covered) <= 0.99


def test_scatter_estimate_accounts_for_the_fitted_transmit_times():
    """The estimate of the timestamp scatter is unbiased.

    Fitting one transmit time to three timestamps removes a third of their variance, and the estimate must allow for
    that.
    """
    fitted = fit_clocks(references([0] * 3, [0] * 3, range(600), noise_ns=2700, names="ABC"))
    assert [fit.clock.scatter_ns for fit in fitted.values()] == pytest.approx([2700] * 3, rel=0.1)


def test_estimated_timestamp_scatter_is_never_below_the_user_specified_sigma():
    """The estimated timestamp scatter is never less than the sigma that the user specified.

    The residuals alone could understate the error, because they do not show the multipath of a stationary reference.
    """
    found = references(*FREE, range(200), noise_ns=20, names="ABC")
    assert fit_clocks(found, sigma_ns=50)["A"].clock.scatter_ns == 50
    assert fit_clocks(found, sigma_ns=0)["A"].clock.scatter_ns == pytest.approx(20, rel=0.2)


def test_overrelaxation_reaches_the_fixed_point_of_a_slow_iteration():
    """An iteration that removes 30 % of the error in the logarithm ends after two steps, instead of dozens."""
    steps, variances, fixed = Overrelaxation(), np.array([100.0, 3.0]), np.array([1.0, 5.0])
    for _ in range(2):
        variances = steps.beyond(variances, variances * (fixed / variances) ** 0.3)
    assert variances == pytest.approx(fixed)


@pytest.mark.parametrize("corner", [2.0, -1e-3], ids=["definite", "indefinite"])
def test_block_of_the_normal_matrix_is_inverted_even_if_it_is_indefinite(corner):
    """Rounding can leave a block of undetermined parameters without a Cholesky factor."""
    block = np.array([[4.0, 1.0], [1.0, corner]])
    assert _inverse(block) @ block == pytest.approx(np.eye(2))


def test_error_common_to_all_clocks_is_excluded_from_their_variances():
    """Each clock's own variance is recovered from a covariance matrix with a large common component."""
    assert own_variances(np.diag([1.0, 4.0, 9.0]) + 1000) == pytest.approx([1, 4, 9], rel=0.05)


def test_clock_jump_near_the_end_gives_a_warning_and_a_larger_sigma():
    """The sigma covers a late clock jump even though the fit discards the last references as outliers."""
    found = references([1e6, -1e6, 3e5, 0, 5e5], [2, -3, 0.5, 0, 1], range(100), noise_ns=100)
    for reference in found[-4:]:
        reference.sent_ns["A"] += 1e6
    fitted = fit_clocks(found)
    assert "the clock of A does not run evenly" in next(doubts(fitted, found, 100))
    assert (sigma_ns(fitted, 50) < 100, sigma_ns(fitted, 101) > 5e5) == (True, True)


def test_references_from_other_positions_are_not_blamed_on_each_clock(tmp_path):
    """The example's three transmissions come from three positions, so no calibration for one position is right."""
    tables = ROOT / "examples" / "tables"
    inputs = ["--arrivals", str(tables / "arrivals.csv"), "--receivers", str(tables / "receivers.csv")]
    ran = CliRunner().invoke(app, ["calibrate", *inputs, "--at", "45.2,8.1", "--out", str(tmp_path / "clocks.csv")])
    assert "this calibration is probably wrong" in ran.stderr
    assert "the columns latitude and longitude" in ran.stderr
    assert "does not run evenly" not in ran.stderr


def test_error_for_wrapping_counters_suggests_the_counter_period_option():
    """Timestamps from a counter that wraps around are ambiguous, so the error suggests `--counter-period`."""
    found = references(*FREE, np.arange(0, 30, 0.15), noise_ns=0.15, names="ABC")
    wrapped = [replace(reference, time_ns=(reference.time_ns - NOON_NS) % 17_207_401_026) for reference in found]
    with pytest.raises(CaptureError, match=r"do not fit: .* jump back by 17\.1 s.*--counter-period"):
        fit_clocks(wrapped, sigma_ns=0.15)


def test_reference_far_beyond_the_radio_horizon_is_rejected():
    """A distant reference is rejected on VHF or with a lost sign, but accepted on long wave or at high altitude."""
    near, far = [receiver("A", latitude=47.3, longitude=2.7)], Point(coordinates=(-2.7, 47.3))
    assert "408 km from the nearest receiver" in out_of_reach(far, near, 227e6)
    assert "give --freq" in out_of_reach(far, near, None)
    assert out_of_reach(far, near, 77.5e3) is out_of_reach(Point(coordinates=(-2.7, 47.3, 11e3)), near, 1090e6) is None


@pytest.mark.parametrize(
    ("cells", "cause"),
    [
        ({"clock_offset_ns": "1e999"}, "clock_offset_ns|a clock offset of"),
        ({"clock_offset_ns": "1e300"}, "a clock offset of 1e"),
        ({"clock_drift_ppm": "-1000000"}, "a clock drift of"),
        ({"clock_format": "3"}, "reads only up to 2"),
        ({"clock_format": "2"}, "no clock_times_s"),
        ({"clock_times_s": "0 30", "clock_wander_ns": "0", "clock_sigma_ns": "1 1"}, "differ in length"),
        ({"clock_times_s": "0 9", "clock_wander_ns": "0 0", "clock_sigma_ns": "1 1"}, "ends before clock_until"),
    ],
)
def test_corrupt_clock_table_is_rejected_with_the_cause(tmp_path, cells, cause):
    """The error for a corrupt clock table gives the line number and the cause."""
    row = next(csv.DictReader(receivers_table([receiver("A", latitude=0, longitude=0)], {"A": CLOCK}).splitlines()))
    (tmp_path / "clocks.csv").write_text("\n".join(map(",".join, zip(*(row | cells).items(), strict=True))))
    with pytest.raises(CaptureError, match=f"line 2: .*({cause})"):
        Calibration.read(tmp_path / "clocks.csv")


def test_clock_table_in_format_1_is_still_supported(tmp_path):
    """A clock table in format version 1 still corrects timestamps, but leaves their sigma unchanged.

    Its dates may have a space in place of the "T" of ISO 8601.
    """
    (tmp_path / "clocks.csv").write_text(
        "id,latitude,longitude,time_sigma_ns,clock_offset_ns,clock_drift_ppm,clock_epoch,clock_from,clock_until\n"
        "A,0,0,100.0,2000.00,1.5000000,2026-03-04 12:00:00Z,2026-03-04T11:59:30Z,2026-03-04T12:00:30Z\n"
    )
    job = Arrivals(receivers=[arrival("A", 0, NOON_NS + 10**10 + 17_000, time_sigma_ns=100)])
    (corrected,) = Calibration.read(tmp_path / "clocks.csv").correct(job).receivers
    assert (corrected.time_error_ns, corrected.time_sigma_ns) == (pytest.approx(17_000), 100)


@pytest.fixture
def heimdall(tmp_path, monkeypatch):
    """Return a function that runs a command in an empty folder."""
    monkeypatch.chdir(tmp_path)
    return lambda line: CliRunner().invoke(app, line.split(), env={"COLUMNS": "300"})


def test_references_with_swapped_latitude_and_longitude_are_rejected(heimdall, tmp_path):
    """With swapped coordinates, the error says how far away the references are. Nor do they fit."""
    random = np.random.default_rng(0)
    errors = wander.random_walk(random, 1)
    rows = [
        f"{time_s},{rx.id},{rx.arrival_ns},{place.longitude},{place.latitude},9000\n"
        for time_s in range(20)
        for place, job in [wander.transmit(random, time_s, errors)]
        for rx in job.receivers
    ]
    (tmp_path / "in.csv").write_text("transmission,receiver,arrival_ns,latitude,longitude,height_m\n" + "".join(rows))
    listed = " ".join(f"--rx rx{index}={north},{east}" for index, (north, east) in enumerate(wander.PLACES))
    ran = heimdall(f"calibrate --arrivals in.csv {listed} --out clocks.csv")
    assert (ran.exit_code, (tmp_path / "clocks.csv").exists()) == (2, False)
    assert "km from the nearest receiver" in ran.stderr
    ran = heimdall(f"calibrate --arrivals in.csv {listed} --out clocks.csv --force")
    assert "the references do not fit" in ran.stderr


def test_indoor_tags_are_located_from_wrapping_tick_counters(heimdall, tmp_path):
    """`calibrate` and `locate` work with local coordinates and tick counters that started at different times."""
    random = np.random.default_rng(0)
    anchors_m = np.array([(0, 0, 0.2), (6, 0, 2.8), (6, 5, 0.2), (0, 5, 2.8), (3, 0, 0.2), (3, 5, 2.8)])
    starts_s, rates = random.uniform(0, 16, 6), 1 + random.normal(0, 3e-6, 6)

    def write(name, place_m, times_s):
        flights_s = np.linalg.norm(anchors_m - place_m, axis=1) / 299.7e6
        ticks = (starts_s + np.add.outer(times_s, flights_s) * rates) * 63.8976e9
        rows = (f"{sent},A{index},{round(tick) % 2**40}\n" for (sent, index), tick in np.ndenumerate(ticks))
        (tmp_path / name).write_text("transmission,receiver,arrival_ticks\n" + "".join(rows))

    (tmp_path / "anchors.csv").write_text(
        "name,x_m,y_m,z_m\n" + "".join(f"A{index},{x},{y},{z}\n" for index, (x, y, z) in enumerate(anchors_m))
    )
    write("references.csv", (1, 1, 2), np.arange(0, 40, 0.5))
    write("tags.csv", (4, 2, 1.5), np.arange(0.2, 40, 5))
    counted = "--tick-rate 63.8976G --counter-period 40bit --time-sigma 0.15ns"
    ran = heimdall(f"calibrate --arrivals references.csv --receivers anchors.csv --at 1,1,2 {counted} --out clocks.csv")
    assert ran.exit_code == 0, ran.output
    ran = heimdall(f"locate --local --json --arrivals tags.csv --receivers clocks.csv --height 1.5m {counted}")
    assert ran.exit_code == 0, ran.output
    fixes = [json.loads(line)["local_position"] for line in ran.stdout.splitlines()]
    np.testing.assert_allclose([(fix["x_m"], fix["y_m"]) for fix in fixes], [(4, 2)] * 8, atol=0.02)
