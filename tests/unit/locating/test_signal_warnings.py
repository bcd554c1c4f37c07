"""Faults of the signal and of recordings reach the user, with the receiver's name."""

import re

import numpy as np
import pytest

import heimdall
from heimdall.locating.signal_warnings import SIGNAL_WARNING_FLAGS, causes_of_no_signal, signal_warnings
from heimdall.model.measures import HEARD, SIGNAL
from heimdall.simulation import accidents, waveforms
from heimdall.simulation.situations import Situation, simulate


def located(**situation):
    """The fix of a simulated capture of three receivers, unless the situation says otherwise."""
    scene = simulate(Situation(**{"receivers": 3, "duration_s": 0.25} | situation), np.random.default_rng(0))
    return heimdall.locate(scene.capture)


def clip_all_below_full_scale(samples, _):
    """As an overloaded receiver does whose samples are scaled afterwards."""
    samples.view(np.float32)[:] = np.clip(samples.view(np.float32), -0.002, 0.002)


@pytest.mark.parametrize(
    ("situation", "code", "text"),
    [
        ({"accident": accidents.lose_samples}, "lost_samples", r"rx\d seems to have lost 3.0 samples"),
        ({"accident": accidents.copy_recording}, "identical_recordings", r"rx\d, rx\d are identical"),
        ({"accident": clip_all_below_full_scale}, "clipped_recording", "rx0, rx1, rx2 are clipped"),
        ({"accident": accidents.swap_iq, "receivers": 4}, "iq_swapped", r"swapped at rx\d,"),
        ({"waveform": waveforms.lora, "sample_rate_hz": 250e3, "duration_s": 0.06}, "ambiguous_delay", "peaks at rx"),
        ({"second_transmitter": True}, "two_transmitters", "--all"),
    ],
)
def test_a_warning_names_the_cause(situation, code, text):
    """It comes with a released flag, and nothing else is blamed on a second transmitter."""
    fix = located(**situation)
    warnings = {one.code: one.detail for one in fix.warnings}
    assert re.search(text, warnings[code])
    assert SIGNAL_WARNING_FLAGS[code] in fix.flags
    assert ("two_transmitters" in warnings) == (code == "two_transmitters")


def test_a_refusal_names_swapped_i_and_q():
    """Two receivers are left."""
    with pytest.raises(heimdall.LocalizationError, match=r"swapped at rx\d"):
        located(accident=accidents.swap_iq)


def test_rows_of_earlier_releases_are_read():
    """They have no faults."""
    row, names = {HEARD: np.ones(3), SIGNAL: np.array([0, 1, 0, 1, 0, 1])}, dict(enumerate("abc"))
    assert [code for code, _ in signal_warnings(row, names)] == ["two_transmitters"]
    assert causes_of_no_signal(row, names) == []
