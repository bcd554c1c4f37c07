"""Tests that signal and recording faults are reported to the user along with the affected receiver."""

import re

import numpy as np
import pytest

import heimdall
from heimdall.simulation import accidents, waveforms
from heimdall.simulation.situations import Situation, simulate
from heimdall.wire.warnings import WARNING_TABLE


def located(**situation):
    """Simulate a scene, with three receivers by default, and return its fix."""
    scene = simulate(Situation(**{"receivers": 3, "duration_s": 0.25} | situation), np.random.default_rng(0))
    return heimdall.locate(scene.capture)


def clip_all_below_full_scale(samples, _):
    """Clip the samples in place far below full scale, like an overloaded receiver whose output was scaled down."""
    samples.view(np.float32)[:] = np.clip(samples.view(np.float32), -0.002, 0.002)


@pytest.mark.parametrize(
    ("situation", "code", "text"),
    [
        ({"accident": accidents.lose_samples}, "lost_samples", r"rx\d seems to have lost 3.0 samples"),
        ({"accident": accidents.copy_recording, "receivers": 5}, "identical_recordings", r"rx\d, rx\d are identical"),
        ({"accident": clip_all_below_full_scale}, "clipped_recording", "rx0, rx1, rx2 are clipped"),
        ({"accident": accidents.swap_iq, "receivers": 4}, "iq_swapped", r"swapped at rx\d "),
        ({"waveform": waveforms.lora, "sample_rate_hz": 250e3, "duration_s": 0.06}, "ambiguous_delay", "peaks at rx"),
        ({"second_transmitter": True}, "two_transmitters", "--all"),
    ],
)
def test_each_recording_fault_gives_its_own_warning(situation, code, text):
    """Each kind of recording fault gives its own warning, and is not misreported as a second transmitter.

    Each warning also sets a flag that older clients understand.
    """
    fix = located(**situation)
    warnings = {warning.code: warning.detail for warning in fix.warnings}
    assert re.search(text, warnings[code])
    assert WARNING_TABLE[code].flag in fix.flags
    assert ("two_transmitters" in warnings) == (code == "two_transmitters")


def test_error_mentions_swapped_i_and_q_if_that_prevents_a_fix():
    """If one of three receivers has I and Q swapped, the job fails and the error gives that cause."""
    with pytest.raises(heimdall.LocalizationError, match=r"swapped at rx\d"):
        located(accident=accidents.swap_iq)


@pytest.mark.parametrize("count", [3, 4])
def test_fewer_than_three_distinct_recordings_are_refused(count):
    """Nothing tells which of two receivers made their one recording."""
    with pytest.raises(heimdall.LocalizationError, match=r"rx\d, rx\d are identical"):
        located(accident=accidents.copy_recording, receivers=count)
