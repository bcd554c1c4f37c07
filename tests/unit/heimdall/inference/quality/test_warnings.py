"""Tests for the warnings, per-receiver details and errors reported for time-of-arrival fixes."""

from dataclasses import replace
from functools import cache

import numpy as np
import pytest

from heimdall.client.local import Locator
from heimdall.errors import LocalizationError
from heimdall.inference.features import receiver_columns
from heimdall.wire.transmitter import Transmitter
from heimdall.wire.warnings import WARNING_TABLE
from tests.support.checkout import ROOT
from tests.support.networks import NS_PER_M, Layout, builtin

LAYOUT = Layout.of([(50e3, 10e3), (0, 60e3), (-30e3, 45e3), (-20e3, -50e3)], (5e3, 0))
WIDE = Layout.random(np.random.default_rng(1), 4, 400e3)


@cache
def released():
    """Return a locator with the old solver model from commit eab9504.

    That model uses a fixed narrow band, assumes a ground wave, and has no detailed outputs.
    """
    return Locator(ROOT / "tests/promises/released/eab9504/anywhere.onnx")


def warnings(fix):
    """Return the warning texts by code, asserting that each also appears as a flag and a note for older clients."""
    for warning in fix.warnings:
        assert WARNING_TABLE[warning.code].flag in [*fix.flags, None]
        assert warning.detail in fix.quality.notes
    return {warning.code: warning.detail for warning in fix.warnings}


@pytest.mark.parametrize("locator", [builtin, released])
@pytest.mark.parametrize(
    ("deaf", "named"),
    [
        ((0, 1, 2, 3), "no two of rx0, rx1, rx2, rx3"),
        ((0, 2), "only rx1, rx3 .* not detected by rx0, rx2"),
    ],
)
def test_job_fails_if_fewer_than_three_receivers_detect_the_signal(locator, deaf, named):
    """The error has the reason `no_common_signal` and an error code that older clients already know."""
    with pytest.raises(LocalizationError, match=f"{named}.*try a longer recording") as refusal:
        locator().request(LAYOUT.capture(LAYOUT.ground_m(), deaf))
    assert (refusal.value.code, refusal.value.reason) == ("receiver_mismatch", "no_common_signal")


@pytest.mark.parametrize("locator", [builtin, released])
def test_a_fix_reports_what_each_receiver_measured(locator):
    """A fix includes the measurements of each receiver.

    A receiver that does not detect the signal is listed as ignored and has no delay.
    """
    fix = locator().request(LAYOUT.capture(LAYOUT.ground_m(), deaf=[1]))
    assert LAYOUT.covered(fix)
    assert [rx.id for rx in fix.receivers_used] == ["rx0", "rx2", "rx3"]
    assert [(rx.id, rx.reason) for rx in fix.receivers_ignored] == [("rx1", "it does not hear the signal")]
    deaf = fix.arrivals.pop(1)
    assert (deaf.heard, deaf.delay_ns, deaf.offset_hz, deaf.residual_ns) == (False, None, None, None)
    assert deaf.coherence < 0.3 < min(arrival.coherence for arrival in fix.arrivals)
    true_ns = np.delete(LAYOUT.ground_m(), 1) * NS_PER_M
    assert [arrival.delay_ns for arrival in fix.arrivals] == pytest.approx(
        true_ns - true_ns.mean(), abs=4 * fix.ellipse.semi_major_m * NS_PER_M
    )
    assert fix.signal.band_hz[0] < 0 < fix.signal.band_hz[1]
    assert 0 < fix.signal.duration_s <= 2048 / 12_000


@pytest.mark.parametrize("locator", [builtin, released])
@pytest.mark.parametrize(
    ("receivers_m", "transmitter_m", "ambiguous"),
    [
        ([(-60e3, 0), (0, 0), (25e3, 0), (90e3, 0)], (20e3, 40e3), True),
        ([(-60e3, 0), (0, 70e3), (25e3, 0), (90e3, 0)], (20e3, 30e3), False),
        ([(-40e3, 0), (0, 20e3), (40e3, 0)], (5e3, 60e3), True),
        ([(-40e3, 0), (0, 60e3), (40e3, 0)], (5e3, 20e3), False),
    ],
)
def test_ambiguous_second_position_is_reported_with_its_own_ellipses(locator, receivers_m, transmitter_m, ambiguous):
    """A second position is reported for collinear receivers, and for three whose hyperbolas intersect twice."""
    layout = Layout.of(receivers_m, transmitter_m)
    fix = locator().request(layout.capture(layout.ground_m()), confidence=[0.5, 0.99])
    assert ("second_position" in warnings(fix)) == (fix.second_position is not None) == ambiguous
    both = [fix, fix.second_position] if ambiguous else [fix]
    assert layout.error_m(fix) < fix.ellipses[1].semi_major_m
    assert min(layout.error_m(each) / each.ellipses[1].semi_major_m for each in both) < 1
    assert all([ellipse.confidence for ellipse in candidate.ellipses] == [0.5, 0.99] for candidate in both)


@pytest.mark.parametrize(
    ("count", "faults_ns"), [(5, {2: 5e3}), (6, {0: -1e6}), (16, {9: 2e3}), (16, {3: 4e3, 11: -20e3})]
)
def test_outlier_receivers_are_excluded_and_reported(count, faults_ns):
    """The fix is as accurate as without the outliers, and a warning lists the excluded receivers."""
    layout = Layout.random(np.random.default_rng(2), count, 60e3)
    late_m = np.array([faults_ns.get(index, 0) for index in range(count)]) / NS_PER_M
    fix = builtin().request(layout.arrivals(layout.ground_m() + late_m))
    names = [f"rx{index}" for index in faults_ns]
    assert layout.error_m(fix) < 1
    assert [rx.id for rx in fix.receivers_ignored] == names
    assert len(fix.receivers_used) == count - len(names)
    assert f"left out {', '.join(names)}," in warnings(fix)["receiver_left_out"]
    assert [arrival.residual_ns for arrival in fix.arrivals] == pytest.approx(late_m * NS_PER_M, abs=5)


@pytest.mark.parametrize(("count", "late_m"), [(4, [1500, 0, 0, 0]), (6, [900, -700, 400, 0, -1200, 300])])
def test_ellipse_is_widened_if_no_outlier_can_be_identified(count, late_m):
    """The ellipse grows if there are too few receivers to identify an outlier, or if many receivers are wrong."""
    layout = Layout.random(np.random.default_rng(2), count, 60e3)
    good, bad = (builtin().request(layout.arrivals(layout.ground_m() + late)) for late in (0, late_m))
    assert (bad.flags, list(warnings(bad)), bad.receivers_ignored) == (["inconsistent"], ["inconsistent"], [])
    assert bad.ellipse.semi_major_m > 5 * good.ellipse.semi_major_m


@pytest.mark.parametrize(
    ("layout", "frequency_hz", "stated", "propagation", "code"),
    [
        (WIDE, 7e6, None, "sky", "sky_wave"),
        (WIDE, 7e6, "ground", "ground", None),
        (WIDE, 77.5e3, None, "ground", None),
        (WIDE, 1e6, "sky", "sky", "sky_wave"),
        (WIDE, None, None, "ground", "ground_wave_assumed"),
        (LAYOUT, 3.6e6, None, "ground", "ground_wave_assumed"),
        (LAYOUT, 28e6, None, "sky", "sky_wave"),
        (LAYOUT, 145e6, "line_of_sight", "line_of_sight", None),
    ],
)
def test_propagation_mode_is_inferred_from_frequency_and_distance(layout, frequency_hz, stated, propagation, code):
    """The propagation mode is inferred unless the job specifies it, and uncertain assumptions give a warning."""
    lengths_m = layout.sky_m(250e3) if propagation == "sky" else layout.ground_m()
    capture = layout.capture(lengths_m, center_frequency=frequency_hz, transmitter=Transmitter(propagation=stated))
    fix = builtin().request(capture)
    assert fix.path.propagation == propagation
    assert (fix.path.height_m is None) == (propagation == "ground")
    assert warnings(fix).keys() - {"second_position"} == ({code} if code else set())
    assert layout.covered(fix)


def test_model_that_assumes_a_ground_wave_warns_about_short_wave_or_elevated_transmitters():
    """An old model warns when it cannot account for a sky wave or for the transmitter's height."""
    short_wave = released().request(WIDE.capture(WIDE.ground_m(), center_frequency=7e6))
    assert "use the built-in model" in warnings(short_wave)["ground_wave_assumed"]
    aircraft = released().request(LAYOUT.arrivals(LAYOUT.ground_m(), transmitter={"height_m": 9e3}))
    assert warnings(aircraft).keys() == {"transmitter_ignored"}
    assert aircraft.path is None


def test_model_with_fixed_bands_refuses_a_request_for_another_band():
    """A requested band is refused only if it lies outside the model's fixed bands."""
    capture = LAYOUT.capture(LAYOUT.ground_m())
    within, beside = (replace(capture, transmitter=Transmitter(band_hz=band)) for band in [(0, 500), (5500, 6000)])
    assert released().request(within).position == released().request(capture).position
    assert "transmitter_ignored" not in warnings(released().request(within))
    with pytest.raises(LocalizationError, match="the band 5500 to 6000 Hz"):
        released().request(beside)


def test_detected_second_transmitter_gives_a_warning(monkeypatch):
    """A measurement with `second_transmitter` set gives the warning. The detection itself is tested elsewhere."""
    measure = receiver_columns.measure_arrivals
    capture = LAYOUT.capture(LAYOUT.ground_m())
    assert not warnings(builtin().request(capture))
    monkeypatch.setattr(
        receiver_columns,
        "measure_arrivals",
        lambda *all_: [replace(each, found=replace(each.found, second_transmitter=True)) for each in measure(*all_)],
    )
    assert warnings(builtin().request(capture)).keys() == {"two_transmitters"}
