"""A doubt is repaired, refused or covered by the ellipse, and every warning is in the one table."""

import ast
from dataclasses import replace

import numpy as np
import pytest

import heimdall
from bench.accuracy.timing import mistakes
from bench.accuracy.timing.situations import DOUBTS, measure
from heimdall.numerics.geo.wgs84 import distance_m
from heimdall.numerics.signal.datatypes import Datatype
from heimdall.numerics.signal.misread import why_misread
from heimdall.simulation import accuracy
from heimdall.simulation.situations import Situation, simulate
from heimdall.wire.warnings import WARNING_TABLE, WarningCode
from tests.support.checkout import ROOT
from tests.support.networks import Layout, builtin

CITY = Situation(receivers=4, spacing_m=(8e3, 25e3), duration_s=0.1)
ORIGIN = 48.01234, 9.05678
IN_A_LINE = Layout.of([(0, 0), (10e3, 0), (25e3, 0), (40e3, 0)], (15e3, -9e3), ORIGIN)


def test_every_warning_is_in_the_table():
    """The manual's page and the flags are made from it."""
    assert set(WARNING_TABLE) == set(WarningCode)


def test_no_warning_is_built_from_a_bare_string():
    """Such a code would bypass the table."""
    for file in [*ROOT.glob("heimdall*/**/*.py"), *ROOT.glob("worker/**/*.py")]:
        for call in ast.walk(ast.parse(file.read_text("utf-8"))):
            if isinstance(call, ast.Call) and getattr(call.func, "id", "") == "FixWarning":
                assert not any(isinstance(each.value, ast.Constant) for each in call.keywords if each.arg == "code")


@pytest.mark.parametrize("row", [row for row in DOUBTS if row.group], ids=lambda row: row.name)
def test_few_fixes_are_wrong(row):
    """Without the widening, most of these rows are wrong in more than half of their scenes."""
    assert measure(row, 12, seed=5).wrong <= 0.25


def test_ellipse_covers_a_second_position_and_each_candidate_keeps_its_own():
    """Receivers in a line cannot tell its two sides apart."""
    fix = builtin().request(IN_A_LINE.arrivals(IN_A_LINE.ground_m()))
    assert IN_A_LINE.covered(fix)
    expected = [fix.position.latitude, fix.second_position.position.latitude]
    assert [candidate.position.latitude for candidate in fix.candidates] == pytest.approx(expected)
    assert max(candidate.ellipse.semi_major_m for candidate in fix.candidates) < fix.ellipse.semi_major_m / 50
    assert "to shrink it" in {warning.code: warning.detail for warning in fix.warnings}["second_position"]
    assert len(fix.geojson["features"]) == 1 + len(fix.ellipses) + len(fix.candidates)


def test_search_area_rules_a_candidate_out():
    """The fix is then as small as an undoubted one."""
    fix = builtin().request(IN_A_LINE.arrivals(IN_A_LINE.ground_m()), within=(*IN_A_LINE.truth, 5e3))
    assert (fix.candidates, fix.ellipse.semi_major_m < 300, IN_A_LINE.covered(fix)) == ([], True, True)


@pytest.mark.parametrize(
    ("mistake", "cause"),
    [
        (mistakes.back_to_back, "back to back"),
        (mistakes.floats_as_integers, "cf32_le"),
        (mistakes.wrong_byte_order, "other byte order"),
        (mistakes.all_zero, "zero"),
        (mistakes.stamps_in_a_wrong_unit, "unit"),
    ],
)
def test_input_without_a_meaningful_position_is_refused_with_its_cause(mistake, cause):
    """The same scene without the mistake is located."""
    rng = np.random.default_rng(1)
    scene = simulate(CITY, rng)
    assert accuracy.covers(heimdall.locate(scene.capture), scene.transmitters[0], 0.999)
    with pytest.raises(heimdall.LocalizationError, match=cause):
        heimdall.locate(mistake(scene, rng))


def test_periodic_interference_without_a_delay_is_refused():
    """It would be located at the point that is equally far from all receivers."""
    rng = np.random.default_rng(1)
    for _ in range(15):
        with pytest.raises(heimdall.LocalizationError):
            heimdall.locate(mistakes.own_pattern(simulate(replace(CITY, hearing=0, duration_s=0.5), rng), rng))


def test_swapped_receiver_is_left_out_or_refused_by_name():
    """Three others are needed."""
    rng, asia = np.random.default_rng(1), replace(CITY, longitudes=(65, 85))
    fix = heimdall.locate(mistakes.swapped_coordinates(simulate(asia, rng), rng))
    assert [(each.id, "swapped" in each.reason) for each in fix.receivers_ignored] == [("rx0", True)]
    with pytest.raises(heimdall.LocalizationError, match=r"rx0: .* swapped"):
        heimdall.locate(mistakes.swapped_coordinates(simulate(replace(asia, receivers=3), rng), rng))


def test_header_of_rtl_tcp_is_not_read_as_samples(tmp_path):
    """It would make that receiver six samples late."""
    samples = np.random.default_rng(0).integers(0, 256, 2000, np.uint8).tobytes()
    (tmp_path / "plain.cu8").write_bytes(samples)
    (tmp_path / "tcp.cu8").write_bytes(b"RTL0\0\0\0\5\0\0\0\x1d" + samples)
    reading = heimdall.ReadOptions(sample_rate=1e6)
    plain, tcp = (heimdall.load(tmp_path / name, reading).capture.array() for name in ("plain.cu8", "tcp.cu8"))
    np.testing.assert_array_equal(tcp, plain)


@pytest.mark.parametrize(("count", "change"), [(4, -1.0), (5, -1.0), (5, 2.0)])
def test_mistyped_longitude_leaves_the_ellipse_of_the_others(count, change):
    """A hypothesis that believes a receiver 1,000 km away would span a continent."""
    sites_m = [(14e3, 1e3), (-9e3, 12e3), (-11e3, -9e3), (6e3, -13e3), (4e3, 14e3)][:count]
    layout = Layout.of(sites_m, (-3e3, -1e3), ORIGIN)
    job = layout.arrivals(layout.ground_m()).model_dump()
    longitude, *rest = job["receivers"][0]["geolocation"]["coordinates"]
    job["receivers"][0]["geolocation"]["coordinates"] = change * longitude, *rest
    fix = builtin().request(heimdall.Arrivals.model_validate(job))
    assert (len(fix.receivers_ignored), layout.covered(fix), fix.ellipse.semi_major_m < 1000) == (1, True, True)


@pytest.mark.parametrize("datatype", ["ci16_le", "cu16_le"])
def test_overdriven_or_12_bit_samples_are_not_taken_for_another_datatype(datatype):
    """Both crowd the ends of the range, as misread samples do."""
    scene = simulate(CITY, np.random.default_rng(1))
    values = np.ascontiguousarray(scene.capture.array().T).view(np.float32) / 0.05
    codes = (2 * 2**15 * values).clip(-(2**15), 2**15 - 1) if datatype == "ci16_le" else 2048 + 500 * values
    capture = replace(scene.capture, samples=codes.astype(f"<{datatype[1]}2").tobytes(), datatype=datatype)
    assert accuracy.covers(heimdall.locate(capture), scene.transmitters[0], 0.999)


@pytest.mark.parametrize("seed", range(5))
def test_weak_receivers_beside_a_strong_one_are_not_taken_for_8_bit_samples(seed):
    """Their low bytes and its high bytes vary alike, as I and Q of 8-bit samples do. Those are still recognised."""
    noise, ci16 = np.random.default_rng(seed).standard_normal((1024, 12, 2)), Datatype.parse("ci16_le")
    levels = np.array([2**14, *[4] * 11])[:, np.newaxis]
    assert why_misread((noise * levels).round().clip(-(2**15), 2**15 - 1).astype("<i2").tobytes(), ci16) is None
    assert "8-bit" in why_misread((noise * 20).astype("i1").tobytes(), ci16)


def test_receiver_beyond_180_degrees_has_no_wrong_sign():
    """Its mirror image lies in the network, but so does the receiver itself."""
    layout = Layout.of([(-30e3, 0), (-20e3, 25e3), (25e3, 5e3)], (-9e3, 9e3), (-52.26331, 179.99123))
    assert layout.covered(builtin().request(layout.arrivals(layout.ground_m())))


@pytest.mark.parametrize("seed", range(5))
def test_transmitter_that_is_equally_far_from_all_receivers_is_located(seed):
    """Its signal has no delay either, but it does not repeat."""
    noise = np.random.default_rng(seed).standard_normal((5, 40_000), np.float32).view(np.complex64)
    layout = Layout.of([(9e3, 0), (0, 9e3), (-9e3, 0), (0, -9e3)], (0, 0), ORIGIN)
    receivers = layout.capture(layout.ground_m()).receivers
    capture = heimdall.Capture(samples=0.05 * noise[0] + 0.01 * noise[1:], sample_rate=50e3, receivers=receivers)
    fix = builtin().request(capture)
    assert layout.error_m(fix) < fix.ellipse.semi_major_m < 1000


def test_three_receivers_that_hear_a_radar_are_all_in_doubt():
    """Only one delay has a rival among the possible lags, but nothing shows that the others are at the right pulse."""
    rng, sites = np.random.default_rng(9), [(45.2137, 7.5212), (45.0342, 7.5028), (45.1017, 7.7931)]
    truth = 45.11 + rng.normal(0, 0.1), 7.6 + rng.normal(0, 0.1)
    delays_us = np.array([[distance_m(*truth, *site) / 299.7] for site in sites])
    from_pulse_us = (np.arange(8192) - delays_us) % 100 - 50
    iq = np.exp(-(from_pulse_us**2) / 4) + 0.02 * rng.normal(size=(3, 8192, 2)) @ [1, 1j]
    receivers = [
        heimdall.receiver(f"rx{index}", latitude=latitude, longitude=longitude, time_sigma_ns=100)
        for index, (latitude, longitude) in enumerate(sites)
    ]
    samples = (iq / 2).astype(np.complex64)
    fix = heimdall.locate(
        heimdall.Capture(samples=samples, sample_rate=1e6, center_frequency=9.4e9, receivers=receivers)
    )
    assert [warning.code for warning in fix.warnings] == ["ambiguous_delay"]
    assert accuracy.covers(fix, truth, 0.95)
