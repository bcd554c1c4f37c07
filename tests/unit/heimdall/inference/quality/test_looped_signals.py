"""Tests that a beacon which loops a code or a symbol is located with a warning, or refused by name."""

import re
from dataclasses import replace
from unittest import mock

import numpy as np
import pytest

from heimdall import Capture, CaptureError, LocalizationError
from heimdall.inputs.calibration.references import from_capture
from heimdall.numerics.arrival.searching import repeating
from heimdall.wire.geo import Point, Receiver
from heimdall.wire.transmitter import Transmitter
from tests.support.networks import NS_PER_M, Layout, builtin

RATE_HZ, LENGTH = 1e6, 8192
SITES_M = np.array([(0, 1800), (2200, 200), (-2000, -900), (600, -1900)])
LAYOUT = Layout.of(SITES_M, (700, 400))
DELAYS_S = LAYOUT.ground_m() * NS_PER_M / 1e9


def symbol(count, seed=0):
    """Return the lines of an OFDM symbol."""
    return 1j ** np.random.default_rng(seed).integers(4, size=count)


def code(chips, pause=0):
    """Return the lines of a random binary code, followed by a pause."""
    return np.fft.fftshift(np.fft.fft(np.random.default_rng(0).choice([-1, 1], chips), chips + pause))


def loop(lines, period, delays_s=DELAYS_S, offsets_hz=0.0, snr_db=-10):
    """Return a loop of `period` samples at each receiver. `lines` may also have a row per receiver."""
    line_hz = (np.arange(lines.shape[-1]) - lines.shape[-1] // 2) * RATE_HZ / period
    time_s = np.arange(LENGTH) / RATE_HZ
    iq = (lines * np.exp(-2j * np.pi * np.outer(delays_s, line_hz))) @ np.exp(2j * np.pi * np.outer(line_hz, time_s))
    phase = np.random.default_rng(1).random((len(iq), 1)) + np.outer(offsets_hz, time_s)
    return iq / iq.std() * np.exp(2j * np.pi * phase) * 10 ** (snr_db / 20)


def capture(iq, layout=LAYOUT, seed=2, **fields):
    """Add noise of power 1, and return the recording."""
    noisy = iq + np.random.default_rng(seed).normal(0, 0.5**0.5, (4, LENGTH, 2)) @ [1, 1j]
    fields = {"receivers": [Receiver(**entry) for entry in layout.receivers(30.0)]} | fields
    return Capture(samples=(0.02 * noisy).astype("c8"), sample_rate=RATE_HZ, center_frequency=434e6, **fields)


def assert_located(fix, period, layout=LAYOUT, within_m=60):
    """Assert that the search for loops has found the beacon, and says so without a flag."""
    (warning,) = fix.warnings
    assert warning.code == "looped_signal"
    assert float(re.search(r"repeats every ([\d.]+) µs", warning.detail)[1]) == pytest.approx(period, abs=0.1)
    assert not fix.flags
    assert layout.error_m(fix) < within_m
    assert layout.covered(fix)


def refusal(iq, **fields):
    """Return the text of the error that a recording must get."""
    with pytest.raises(LocalizationError) as raised:
        builtin().request(capture(iq, **fields))
    assert raised.value.problem.reason == "no_common_signal"
    return str(raised.value)


def test_loop_is_located():
    """The period need not be whole, and the frequency offsets may exceed the lines' spacing."""
    offsets_hz = np.array([0, 2e4, -300, 40])
    fix = builtin().request(capture(loop(symbol(52), 67.3, offsets_hz=offsets_hz)))
    assert_located(fix, 67.3, within_m=100)
    assert [arrival.offset_hz for arrival in fix.arrivals] == pytest.approx(offsets_hz - offsets_hz.mean(), abs=60)


@pytest.mark.parametrize(
    ("lines", "period"),
    [(symbol(104), 128), (code(63), 126), (code(50, pause=50), 125)],
    ids=["OFDM", "code", "pauses"],
)
def test_loop_is_located_beside_dc_offsets_and_spurs(lines, period):
    """Tones that are far stronger than the lines neither hide them nor shift the fix."""
    spurs = 1 + np.exp(2j * np.pi * np.outer([0.11, 3 / period, -0.3, 0.11], np.arange(LENGTH)))
    assert_located(builtin().request(capture(loop(lines, period) + spurs)), period)


@pytest.mark.parametrize(("chips", "snr_db"), [(127, 5), (255, -4)])
def test_real_code_is_not_taken_for_swapped_i_and_q(chips, snr_db):
    """Such a code equals its mirror image, which the ordinary search happens to detect better at these offsets."""
    iq = loop(code(chips), 2 * chips, offsets_hz=[300, -200, 700, -1000], snr_db=snr_db)
    assert_located(builtin().request(capture(iq)), 2 * chips)


def test_stated_band_and_clock_errors_apply_to_a_loop():
    """A known clock error of several periods is removed, and only the lines in the band are used."""
    errors_s = np.array([0, 200.4e-6, 0, -3e-6])
    receivers = [
        Receiver(**one, time_error_ns=s * 1e9) for one, s in zip(LAYOUT.receivers(30.0), errors_s, strict=True)
    ]
    iq = loop(symbol(104), 128, DELAYS_S + errors_s)
    fix = builtin().request(capture(iq, receivers=receivers, transmitter=Transmitter(band_hz=(-1e5, 4e5))))
    assert_located(fix, 128)
    assert -1e5 <= fix.signal.band_hz[0] < fix.signal.band_hz[1] <= 4e5


def test_loop_that_only_three_receivers_detect_is_refused():
    """Quiet receivers of one make look the same, and three delays always fit some position."""
    assert "add a fourth receiver" in refusal(loop(symbol(52), 64) * [[1], [1], [1], [0]])


def test_period_is_judged_by_the_size_of_the_network():
    """32 µs are too short for sites that are 15 µs apart, but enough for a tenth of that."""
    assert "repeats every 32 µs. That loop is too short for this network" in refusal(loop(symbol(29), 32))
    small = Layout.of(SITES_M / 10, (130, 40))
    iq = loop(symbol(29), 32, small.ground_m() * NS_PER_M / 1e9)
    assert_located(builtin().request(capture(iq, small)), 32, small)


@pytest.mark.parametrize(
    ("iq", "text"),
    [
        (lambda: loop(symbol(12), 16), "16 µs. That loop is too short"),
        (lambda: loop(symbol(104), 128, DELAYS_S * 0), "without a measurable delay"),
        (lambda: loop(symbol(104), 128, DELAYS_S + 55e-6 * np.eye(4)[2]), "rx2.* no position explains its delay"),
        (lambda: loop(np.exp(1j * np.pi * np.arange(100) ** 2 / 100), 128, offsets_hz=[0, 3e3, -2e3, 5e3]), "chirp"),
    ],
    ids=["few lines", "no delay", "wrong clock", "chirp"],
)
def test_loop_that_cannot_be_trusted_is_refused_by_name(iq, text):
    """The error gives the cause, and blames neither the antennas nor a clock offset of whole periods."""
    message = refusal(iq())
    assert re.search(text, message)
    assert not re.search("Check that the transmitter was on|no two of|timestamps are about", message)


@pytest.mark.parametrize(
    "lines",
    [symbol((4, 52)), np.ones(52), np.sinc(0.3 * np.arange(-26, 26))],
    ids=["unrelated phases", "clicks", "square wave"],
)
def test_shared_spurs_are_not_taken_for_a_beacon(lines):
    """Their lines have the same frequencies everywhere, and even possible delays."""
    assert "repeats" not in refusal(loop(lines, 64, snr_db=-12))


@pytest.mark.parametrize(
    ("spoil", "text"),
    [(lambda iq: np.roll(iq, 1000), "timestamps are about 1 ms late"), (np.conj, "I and Q seem to be swapped")],
    ids=["late", "swapped"],
)
def test_evenly_spaced_spurs_do_not_hide_the_fault_of_a_receiver(spoil, text):
    """Two receivers share a signal that does not repeat, so the spurs are no beacon whose loop is too short."""
    signal = loop(symbol(2000), LENGTH, snr_db=5) * [[1], [1], [1], [0]]
    signal[2] = spoil(signal[2])
    message = refusal(signal + loop(symbol((4, 13)), 16, snr_db=-5))
    assert text in message
    assert "repeats" not in message


def test_fourth_receiver_reveals_a_clock_error_that_the_loop_makes_look_small():
    """Of ten periods and 4 µs, only the 4 µs show. That is a possible delay, but it does not fit the others."""
    errors_s = (10 * 128e-6 + 4e-6) * np.eye(4)[1]
    fix = builtin().request(capture(loop(symbol(104), 128, DELAYS_S + errors_s)))
    assert "looped_signal" in [warning.code for warning in fix.warnings]
    assert "inconsistent" in fix.flags
    assert LAYOUT.covered(fix)


def test_second_beacon_with_the_same_period_widens_the_ellipse():
    """Each correlation has two peaks, so the fix must not claim the precision of one."""
    iq = loop(symbol(416), 512) + loop(symbol(416, seed=5), 512, DELAYS_S[::-1])
    fix = builtin().request(capture(iq))
    assert {"looped_signal", "ambiguous_delay"} <= {warning.code for warning in fix.warnings}
    assert fix.ellipse.semi_major_m > 200


def test_lines_are_measured_neither_for_noise_nor_after_an_ordinary_fix():
    """A quiet channel must stay cheap, and a fix of the ordinary search must stay as it is."""
    spurs = 1 + 0.3 * np.exp(0.7j * np.arange(LENGTH))
    with mock.patch.object(repeating, "find_loop", side_effect=AssertionError):
        for seed in range(10):
            refusal(spurs * (seed % 2), seed=seed)
        assert not builtin().request(capture(loop(symbol(800), 1000, snr_db=10))).warnings


def test_calibration_does_not_use_the_search_for_loops():
    """With unknown clocks, any repetition fits, so their errors would be wrong by whole periods."""
    recording = replace(capture(loop(symbol(104), 128, snr_db=-8)), capture_time="2026-03-01T12:00:00Z")
    with mock.patch.object(repeating, "has_period", side_effect=AssertionError), pytest.raises(CaptureError):
        from_capture(recording, Point(coordinates=LAYOUT.truth[::-1]))


def test_lost_samples_widen_the_ellipse():
    """The lines of the whole recording would give the later delay, with a small sigma."""
    iq = loop(symbol(100), 128, snr_db=-5)
    iq[1, LENGTH // 3 :] = np.roll(iq[1], -3)[LENGTH // 3 :]
    fix = builtin().request(capture(iq))
    assert "looped_signal" in [warning.code for warning in fix.warnings]
    assert LAYOUT.covered(fix)
