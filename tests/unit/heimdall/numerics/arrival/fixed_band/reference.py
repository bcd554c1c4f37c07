"""A direct float64 search for times of arrival, used as a reference for the faster production code."""

import numpy as np
import numpy.typing as npt

from heimdall.numerics.arrival.spec import ArrivalSpec

Floats = npt.NDArray[np.float64]
Complex = npt.NDArray[np.complex128]


def spectra_in_bands(iq: Complex, sample_rate_hz: float, spec: ArrivalSpec) -> tuple[Complex, Floats]:
    """Return the in-band bins (R, K) of the windowed DFT of `iq` (R, N), and their frequencies (K,)."""
    n_samples = iq.shape[-1]
    n = np.arange(n_samples)
    place = (n + 0.5) / n_samples
    if spec.window == "tukey":
        place = np.clip(np.minimum(place, 1 - place) * 4, 0, 0.5)
    taper = 0.5 - 0.5 * np.cos(2 * np.pi * place) if spec.window != "boxcar" else np.ones(n_samples)
    frequency_hz = np.fft.fftfreq(n_samples, 1 / sample_rate_hz)
    inside = np.zeros(n_samples, bool)
    for low, high in spec.bands:
        inside |= (frequency_hz >= low - 1e-6) & (frequency_hz <= high + 1e-6)
    return np.fft.fft(iq * taper)[:, inside], frequency_hz[inside]


def lag_and_noise(x: Complex, reference: Complex, frequency_hz: Floats, spec: ArrivalSpec) -> tuple[float, Floats]:
    """Estimate the delay between two signals from their spectra, each of shape (K,).

    Returns:
        The lag of the cross-correlation peak in seconds, and each frequency bin's contribution to the lag error (K,).
    """
    cross = x * reference.conj()
    if spec.weighting == "phat":
        cross = cross / np.abs(cross)
    lags = np.linspace(-spec.max_lag_s, spec.max_lag_s, 1 + int(16 * spec.max_lag_s * spec.bandwidth_hz))
    lag = float(max(lags, key=lambda tried: abs(np.sum(cross * np.exp(2j * np.pi * frequency_hz * tried)))))
    for _ in range(20):
        turned = cross * np.exp(2j * np.pi * frequency_hz * lag)
        turned = turned * np.exp(-1j * np.angle(turned.sum()))
        w = 2 * np.pi * (frequency_hz - np.average(frequency_hz, weights=turned.real))
        bend = np.sum(w**2 * turned.real)
        lag -= float(np.sum(w * turned.imag) / bend)
    correlated = {"hann": 35 / 18, "tukey": 1.14952, "boxcar": 1.0}[spec.window]
    return lag, np.sqrt(correlated) * w * turned.imag / bend
