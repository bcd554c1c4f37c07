"""A job far outside the training data is refused only if it has no signal, or would mislead the model."""

from dataclasses import replace

import numpy as np
import pytest

import heimdall
from tests.support.checkout import ROOT


def located(change):
    """Locate the example scene with a model of its powers, after changing its samples."""
    capture = heimdall.load(ROOT / "examples/scene.sigmf-meta").capture
    samples = change(capture.array(), np.arange(capture.length)).astype("c8")
    job = replace(capture, samples=samples, datatype="cf32_le", channels=None)
    return heimdall.Locator(ROOT / "examples/models/torino.onnx").locate(job)


def late(iq, index):
    """Begin the signal after a fifth of the recording."""
    return iq * (index > len(index) / 5)


def narrow_noise(iq, index):
    """Replace each receiver's signal with noise of its own, in a quarter of the band."""
    noise = np.random.default_rng(0).normal(0, 0.1, (*iq.shape, 2)) @ [1, 1j]
    return np.fft.ifft(np.fft.fft(noise) * (abs(np.fft.fftfreq(len(index))) < 1 / 8))


@pytest.mark.parametrize("change", [late, lambda iq, index: iq * (1 + 0.5 * np.sin(index / 8))], ids=["late", "AM"])
def test_another_envelope_is_only_flagged(change):
    """The model has seen only FM."""
    assert "unfamiliar" in located(change).flags


@pytest.mark.parametrize(
    ("change", "cause"),
    [(narrow_noise, "no signal"), (lambda iq, index: late(iq, index) / 100, "depends on the level")],
    ids=["noise", "gain"],
)
def test_job_that_would_mislead_is_refused(change, cause):
    """This model uses absolute levels."""
    with pytest.raises(heimdall.LocalizationError, match=cause):
        located(change)
