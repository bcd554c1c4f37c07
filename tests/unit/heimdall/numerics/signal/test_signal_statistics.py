"""Tests for the summary statistics that characterise the signals in a job."""

import numpy as np
import pytest

from heimdall.numerics.signal.signal_statistics import FIGURES, SEGMENT, signal_figures

SAMPLES = 16 * SEGMENT


def figures(samples: np.ndarray) -> dict[str, float]:
    """Compute the statistics of one receiver's samples, keyed by name."""
    return dict(zip(FIGURES, signal_figures(samples.astype(np.complex64)[np.newaxis])[0].tolist(), strict=True))


def signals() -> dict[str, np.ndarray]:
    """Build a carrier, narrow-band FM and noise; the first two have an SNR of 35 dB."""
    rng = np.random.default_rng(1)
    noise = rng.standard_normal((SAMPLES, 2)) @ [np.sqrt(0.5), 1j * np.sqrt(0.5)]
    carrier = np.exp(0.05j * np.arange(SAMPLES))
    modulation = np.exp(1.1j * np.sin(0.15 * np.arange(SAMPLES)))
    return {"carrier": carrier + 0.018 * noise, "fm": carrier * modulation + 0.018 * noise, "noise": noise}


@pytest.mark.parametrize("name", ["carrier", "fm", "noise"])
def test_entropy_and_correlation_match_their_formulas(name: str) -> None:
    """The entropy and correlation statistics match their defining formulas.

    The definitions must not change, because model contracts store the means of these statistics.
    """
    segments = signals()[name].reshape(-1, SEGMENT)
    density = (np.abs(np.fft.fft(segments)) ** 2).mean(axis=0)
    share = density / density.sum()
    entropy = -(share * np.log(share)).sum() / np.log(SEGMENT)
    correlation = np.abs((segments[:, 1:] * segments[:, :-1].conj()).mean()) / (np.abs(segments) ** 2).mean()
    found = figures(segments.ravel())
    assert found["entropy"] == pytest.approx(entropy, rel=1e-5)
    assert found["correlation"] == pytest.approx(correlation, rel=1e-5)
    assert found["entropy_db"] == pytest.approx(10 * np.log10(entropy), abs=1e-3)
    assert found["decorrelation_db"] == pytest.approx(10 * np.log10(1 - correlation), abs=0.05)


def test_decorrelation_in_db_distinguishes_a_carrier_from_narrowband_fm() -> None:
    """A carrier and narrowband FM both have a correlation near 1, but their decorrelations differ by over 10 dB."""
    carrier, fm = figures(signals()["carrier"]), figures(signals()["fm"])
    assert carrier["correlation"] == pytest.approx(fm["correlation"], abs=0.03)
    assert carrier["decorrelation_db"] < fm["decorrelation_db"] - 10
