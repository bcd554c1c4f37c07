"""Tests for the spectrogram and correlation charts of the HTML report, using recordings with known delays."""

import base64
import io
import re
import tracemalloc

import numpy as np
import pytest
from matplotlib.image import imread

from heimdall import Capture, receiver
from heimdall.output.entries import Found
from heimdall.output.page.document import Page
from heimdall.output.page.evidence import PairSearch, correlations, spectrogram
from heimdall.wire.result import MeasuredArrival, Signal
from tests.support.answers import EUROPE, timed

RATE = 48e3
BAND = (4e3, 12e3)
WHOLE = Signal(band_hz=BAND, start_s=0, duration_s=2, source="found")
PAIR = [PairSearch(1, 0, 1e-3)]


def recording(delays_s, *, offsets_hz=(0, 0, 0), errors_s=(0, 0, 0), carrier=0.0):
    """Simulate a two-second noise signal in `BAND` at three receivers, with an SNR of 10 dB."""
    rng, length = np.random.default_rng(1), int(2 * RATE)
    frequencies, times = np.fft.fftfreq(length, 1 / RATE), np.arange(length) / RATE
    sent = rng.normal(size=(length, 2)).view(complex)[:, 0] * ((BAND[0] < frequencies) & (frequencies < BAND[1]))
    sent[np.searchsorted(frequencies[: length // 2], 8e3)] = carrier
    late_s = np.add(delays_s, errors_s)[:, None]
    samples = np.fft.ifft(sent * np.exp(-2j * np.pi * frequencies * late_s), norm="ortho")
    samples = samples * np.exp(2j * np.pi * np.outer(offsets_hz, times))
    samples += 0.3 * rng.normal(size=(3, 2 * length)).view(complex)
    receivers = [
        receiver(f"rx{index}", latitude=at[0], longitude=at[1], time_error_ns=1e9 * error_s)
        for index, (at, error_s) in enumerate(zip(EUROPE[1:], errors_s, strict=True))
    ]
    return Capture(samples=samples.astype(np.complex64), sample_rate=RATE, receivers=receivers)


def measured(capture, delays_s=(0, 0, 0), offsets_hz=(0, 0, 0)):
    """Return the arrivals that a model would report for the given delays and frequency offsets."""
    return [
        MeasuredArrival(id=rx.id, geolocation=rx.geolocation, heard=True, delay_ns=1e9 * delay_s, offset_hz=offset_hz)
        for rx, delay_s, offset_hz in zip(capture.receivers, delays_s, offsets_hz, strict=True)
    ]


@pytest.mark.parametrize(
    "faults",
    [{}, {"offsets_hz": (0, 40, 0)}, {"errors_s": (3.3e-4, 0, 0)}, {"errors_s": (0, 0.7, 0)}, {"carrier": 3e3}],
    ids=["clean", "tuned apart", "small clock error", "large clock error", "strong carrier"],
)
@pytest.mark.parametrize("reported_s", [250e-6, -400e-6])
def test_correlation_chart_peaks_at_the_true_delay(faults, reported_s):
    """The chart shows the true delay even if the model reported a wrong one, so it is an independent check."""
    capture = recording((0, 250e-6, 0), **faults)
    arrivals = measured(capture, (0, reported_s, 0), faults.get("offsets_hz", (0, 0, 0)))
    [found] = correlations(capture, WHOLE, arrivals, PAIR)
    assert found.delays_s[found.strength.argmax()] == pytest.approx(250e-6, abs=8e-6)
    assert found.strength.max() > 0.6
    assert found.strength[np.abs(found.delays_s - 250e-6) > 150e-6].max() < 0.3
    assert found.peak_delays_s == pytest.approx(250e-6, abs=8e-6)


def test_lost_samples_appear_as_a_step_in_the_delay():
    """The delay over time jumps by ten samples at the point where one receiver lost ten samples."""
    capture = recording((0, 250e-6, 0))
    capture.samples[1, 48_000:-10] = capture.samples[1, 48_010:].copy()
    [found] = correlations(capture, WHOLE, measured(capture), PAIR)
    assert found.peak_delays_s[found.times_s < 0.9] == pytest.approx(250e-6, abs=8e-6)
    assert found.peak_delays_s[found.times_s > 1.1] == pytest.approx(250e-6 - 10 / RATE, abs=8e-6)


def test_long_recording_is_charted_in_chunks():
    """Charting uses less than 40 MiB for a recording that would take 64 MiB if fully decoded."""
    samples = np.random.default_rng(0).bytes(1 << 24)
    capture = Capture(samples=samples, datatype="ci8", sample_rate=1e6, receivers=recording((0, 0, 0)).receivers[:2])
    signal = Signal(band_hz=BAND, start_s=0, duration_s=capture.duration_s, source="found")
    tracemalloc.start()
    try:
        spectrogram(capture, 0, (-5e5, 5e5))
        correlations(capture, signal, [None, None], PAIR)
        assert tracemalloc.get_traced_memory()[1] < 40 << 20
    finally:
        tracemalloc.stop()


def page_of(*fixes):
    """Return the HTML report for the given fixes."""
    page = Page()
    page.add(fixes)
    return page.fragment()


def test_box_on_the_spectrogram_marks_the_signal():
    """The spectrogram is a valid PNG whose time axis matches the file, and the box encloses the signal."""
    capture = recording((0, 0, 0))
    capture.samples[:, :48_000] *= 0.01
    signal = {"band_hz": BAND, "start_s": 1, "duration_s": 1, "source": "found"}
    html = page_of(Found("a", timed(EUROPE, signal=signal), start_s=10, capture=capture))
    grey = imread(io.BytesIO(base64.b64decode(re.search(r'base64,([^"]+)', html)[1])))
    box = re.search(r'class="part" x="(.+?)%" y="(.+?)%" width="(.+?)%" height="(.+?)%"', html).groups()
    left, top, width, height = (np.array(box, float) / 100 * (grey.shape[::-1] * 2)).round().astype(int)
    inside = np.zeros(grey.shape, bool)
    inside[top : top + height, left : left + width] = True
    assert grey[inside].mean() > 0.8
    assert (grey > 0.85)[~inside].mean() < 0.01
    assert ">11.5</text>" in html
    assert (html.count('class="correlation"'), html.count("delay over time, µs</text>")) == (3, 3)


def test_fixes_of_one_recording_share_its_spectrogram():
    """Each fix has its own colour, used for both its box on the spectrogram and its dot on the map."""
    capture = recording((0, 0, 0))
    html = page_of(*(Found(name, timed(EUROPE, signal=WHOLE), capture=capture) for name in ("t1", "t2")))
    assert html.count("data:image/png") == 1
    boxes, dots = (dict(re.findall(rf'class="{kind} (c\d)"[^>]*><title>(t\d)', html)) for kind in ("part", "fix"))
    assert boxes == dots == {"c0": "t1", "c1": "t2"}


@pytest.mark.parametrize("length", [1, 40, 300])
def test_silent_or_very_short_recording_still_gives_a_valid_report(length):
    """The report for an all-zero recording contains no NaN or infinite values."""
    capture = Capture(samples=np.zeros((3, length), complex), sample_rate=RATE, receivers=recording((0,) * 3).receivers)
    html = page_of(Found("a", timed(EUROPE, signal=WHOLE), capture=capture))
    assert not re.search(r"\bnan\b|\binf\b", html)
