"""Mel filterbanks: triangular filters, equally spaced on a perceptual or linear frequency scale.

For two-sided spectra, a scale is extended as an odd function, mel(-f) = -mel(f), so that the bands above and below the
centre frequency mirror each other.
"""

from typing import Final, Literal

import numpy as np
import numpy.typing as npt

from heimdall.numerics.signal.spectrogram.stft import Sides

MelScale = Literal["htk", "slaney", "linear"]
FilterNorm = Literal["slaney", "none"]

# Slaney, Auditory Toolbox (1998): linear up to 1 kHz, then 27 steps per factor 6.4.
_SLANEY_LINEAR_HZ_PER_MEL: Final = 200.0 / 3.0
_SLANEY_BREAK_HZ: Final = 1000.0
_SLANEY_BREAK_MEL: Final = _SLANEY_BREAK_HZ / _SLANEY_LINEAR_HZ_PER_MEL
_SLANEY_LOG_STEP: Final = np.log(6.4) / 27.0
# HTK Book, section 5.4: mel = 2595·lg(1 + f/700).
_HTK_MEL: Final = 2595.0
_HTK_HZ: Final = 700.0
_TOGETHER: Final = 16
"""Number of mel filters that are applied in one matrix product.

With 8 filters, the call overhead dominates. With 32, too much time is spent multiplying by zero weights.
"""


def hz_to_mel(frequency_hz: npt.ArrayLike, scale: MelScale) -> npt.NDArray[np.float64]:
    """Convert frequencies to a mel scale, as float64. Negative frequencies give negative values."""
    signed = np.asarray(frequency_hz, np.float64)
    hz = np.abs(signed)
    if scale == "linear":
        return signed.copy()
    if scale == "htk":
        mel = _HTK_MEL * np.log10(1.0 + hz / _HTK_HZ)
    else:
        above = _SLANEY_BREAK_MEL + np.log(np.maximum(hz, _SLANEY_BREAK_HZ) / _SLANEY_BREAK_HZ) / _SLANEY_LOG_STEP
        mel = np.where(hz < _SLANEY_BREAK_HZ, hz / _SLANEY_LINEAR_HZ_PER_MEL, above)
    return np.copysign(mel, signed)


def mel_to_hz(mel: npt.ArrayLike, scale: MelScale) -> npt.NDArray[np.float64]:
    """Convert mel values to frequencies. This is the inverse of `hz_to_mel`."""
    signed = np.asarray(mel, np.float64)
    magnitude = np.abs(signed)
    if scale == "linear":
        return signed.copy()
    if scale == "htk":
        hz = _HTK_HZ * (10.0 ** (magnitude / _HTK_MEL) - 1.0)
    else:
        above = _SLANEY_BREAK_HZ * np.exp(_SLANEY_LOG_STEP * np.maximum(magnitude - _SLANEY_BREAK_MEL, 0.0))
        hz = np.where(magnitude < _SLANEY_BREAK_MEL, magnitude * _SLANEY_LINEAR_HZ_PER_MEL, above)
    return np.copysign(hz, signed)


def mel_filterbank(  # noqa: PLR0913 - all describe one filterbank
    *,
    sample_rate_hz: float,
    n_fft: int,
    n_mels: int,
    fmin_hz: float,
    fmax_hz: float,
    scale: MelScale,
    norm: FilterNorm,
    sides: Sides,
) -> npt.NDArray[np.float32]:
    """Build triangular filters whose corners are equally spaced on the scale, like librosa.filters.mel.

    Args:
        sample_rate_hz: sample rate of the signal, or the nominal one of a model's training data.
        n_fft: points of the DFT.
        fmin_hz: lower corner of the first filter; may be negative for two sides.
        fmax_hz: upper corner of the last filter.
        scale: `htk`, `slaney`, or `linear` in Hz.
        norm: `slaney` for triangles of area 1 (weights in 1/Hz), `none` for a peak of 1.
        sides: `one` for bins 0 … fs/2, `two` for bins -fs/2 … +fs/2 in ascending order.

    Returns:
        float32 (n_mels, bins), computed in float64. A filter that lies between two bins is all zero.

    Raises:
        ValueError: the band is empty or exceeds ±fs/2.
    """
    _check_band(sample_rate_hz, n_mels, fmin_hz, fmax_hz, sides)
    bins_hz = bin_frequencies_hz(sample_rate_hz, n_fft, sides)
    corners_mel = np.linspace(hz_to_mel(fmin_hz, scale), hz_to_mel(fmax_hz, scale), n_mels + 2)
    corners_hz = mel_to_hz(corners_mel, scale)[:, np.newaxis]
    lower, peak, upper = corners_hz[:-2], corners_hz[1:-1], corners_hz[2:]
    weights = np.maximum(0.0, np.minimum((bins_hz - lower) / (peak - lower), (upper - bins_hz) / (upper - peak)))
    if norm == "slaney":
        weights *= 2.0 / (upper - lower)
    return weights.astype(np.float32)


def bin_frequencies_hz(sample_rate_hz: float, n_fft: int, sides: Sides) -> npt.NDArray[np.float64]:
    """Return each bin's centre frequency, in ascending order. In a two-sided spectrum, bin n_fft//2 is 0 Hz."""
    if sides == "one":
        return np.arange(n_fft // 2 + 1, dtype=np.float64) * (sample_rate_hz / n_fft)
    return (np.arange(n_fft, dtype=np.float64) - n_fft // 2) * (sample_rate_hz / n_fft)


def _check_band(sample_rate_hz: float, n_mels: int, fmin_hz: float, fmax_hz: float, sides: Sides) -> None:
    lowest_hz = 0.0 if sides == "one" else -sample_rate_hz / 2
    if n_mels < 1:
        raise ValueError(f"n_mels must be 1 or more, not {n_mels}")
    if not lowest_hz <= fmin_hz < fmax_hz <= sample_rate_hz / 2:
        raise ValueError(
            f"fmin and fmax are {fmin_hz:g} and {fmax_hz:g} Hz, but must be in ascending order, and within "
            f"{lowest_hz:g} to {sample_rate_hz / 2:g} Hz (with sides {sides!r} and a sample rate of "
            f"{sample_rate_hz:g} Hz)"
        )


class Filterbank:
    """A filterbank in which neighbouring filters cover neighbouring bins.

    Nearly all weights are zero. A few filters at a time are therefore applied as a small dense product over the bins
    they cover. A single product over all bins takes four times as long for 128 filters of 512 bins.

    The products have the same shape for every signal, so the result for one signal does not depend on the others, down
    to the last bit.

    Args:
        weights: float32 (n_filters, bins).
    """

    __slots__ = ("_products",)

    def __init__(self, weights: npt.NDArray[np.float32]) -> None:
        self._products = []
        for first in range(0, len(weights), _TOGETHER):
            filters = slice(first, first + _TOGETHER)
            held = _span(weights[filters])
            self._products.append((held, filters, np.ascontiguousarray(weights[filters, held].T)))

    def __call__(self, power: npt.NDArray[np.float32], out: npt.NDArray[np.float32]) -> None:
        """Apply the filters to each frame.

        Args:
            power: float32 (…, frames, bins).
            out: float32 (…, frames, n_filters), overwritten with the result.
        """
        for held, filters, weights in self._products:
            np.matmul(power[..., held], weights, out=out[..., filters])


def _span(weights: npt.NDArray[np.float32]) -> slice:
    """Return the range of bins that the filters cover. It is empty if all their weights are zero."""
    bins = np.flatnonzero(weights.any(axis=0))
    return slice(int(bins[0]), int(bins[-1]) + 1) if bins.size else slice(0)
