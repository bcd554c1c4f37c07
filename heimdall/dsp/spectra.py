"""Batched FFTs and power spectra for the signal searches."""

import numpy as np
import scipy.fft
from numpy.typing import NDArray

from heimdall.dsp.spectrogram.stft import frames_of


def padded_fft(iq: NDArray[np.complex64], n_fft: int) -> NDArray[np.complex64]:
    """Return the DFT of each row of `iq`, zero-padded to `n_fft` points."""
    return np.asarray(scipy.fft.fft(iq, n_fft))


def pooled_power(iq: NDArray[np.complex64], window: NDArray[np.float32], hop: int, pooled: int) -> NDArray[np.float32]:
    """Compute power spectrograms of shape (receivers, rows, n_fft), ignoring samples after the last whole row.

    Args:
        window: the window function, whose length sets n_fft.
        hop: the number of samples from one frame to the next.
        pooled: the number of consecutive frames whose power is summed into a row.
    """
    n_fft, for_both_parts = len(window), window.repeat(2)
    rows = ((iq.shape[1] - n_fft) // hop + 1) // pooled
    windowed = np.empty((len(iq), rows * pooled, 2 * n_fft), np.float32)
    for samples, out in zip(iq, windowed, strict=True):
        np.multiply(frames_of(samples, n_fft, hop)[: len(out)].view(np.float32), for_both_parts, out=out)
    spectra = scipy.fft.fft(windowed.view(np.complex64), overwrite_x=True)
    if pooled == 1:
        magnitude: NDArray[np.float32] = np.abs(spectra)
        return np.square(magnitude, out=magnitude)
    parts = spectra.view(np.float32).reshape(len(iq), rows, pooled, 2 * n_fft)
    squares: NDArray[np.float32] = np.einsum("rwfk,rwfk->rwk", parts, parts)
    return squares[..., ::2] + squares[..., 1::2]
