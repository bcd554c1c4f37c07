"""Batched FFTs and power spectra for the signal searches."""

from functools import lru_cache
from typing import Final

import numpy as np
import scipy.fft
from numpy.typing import NDArray

from heimdall.numerics.signal.spectrogram.stft import frames_of

_SMALL_MATRIX: Final = 2048
"""Number of inputs times outputs up to which a matrix product is faster than an FFT."""


def padded_fft(iq: NDArray[np.complex64], n_fft: int) -> NDArray[np.complex64]:
    """Return the DFT of each row of `iq`, zero-padded to `n_fft` points."""
    return np.asarray(scipy.fft.fft(iq, n_fft))


def partial_dft(iq: NDArray[np.complex64], n_fft: int, bins: int) -> NDArray[np.complex64]:
    """Return the first `bins` bins of `padded_fft`."""
    if iq.shape[-1] * bins > _SMALL_MATRIX:
        return padded_fft(iq, n_fft)[..., :bins]
    return (iq.reshape(-1, iq.shape[-1]) @ _dft_matrix(iq.shape[-1], n_fft, bins)).reshape(*iq.shape[:-1], bins)


@lru_cache(maxsize=256)
def _dft_matrix(length: int, n_fft: int, bins: int) -> NDArray[np.complex64]:
    return padded_fft(np.eye(length, dtype=np.complex64), n_fft)[:, :bins].copy()


def pooled_power(iq: NDArray[np.complex64], window: NDArray[np.float32], hop: int, pooled: int) -> NDArray[np.float32]:
    """Compute power spectrograms of shape (receivers, rows, n_fft), ignoring samples after the last whole row.

    Args:
        window: the window function, whose length sets n_fft.
        hop: the number of samples from one frame to the next.
        pooled: the number of consecutive frames whose power is summed into a row.
    """
    n_fft, frames = len(window), frames_of(iq, len(window), hop)
    rows = frames.shape[1] // pooled
    windowed = np.multiply(frames[:, : rows * pooled].view(np.float32), window.repeat(2), order="C")
    spectra = scipy.fft.fft(windowed.view(np.complex64), overwrite_x=True)
    if pooled == 1:
        magnitude: NDArray[np.float32] = np.abs(spectra)
        return np.square(magnitude, out=magnitude)
    parts = spectra.view(np.float32).reshape(len(iq), rows, pooled, 2 * n_fft)
    squares: NDArray[np.float32] = np.einsum("rwfk,rwfk->rwk", parts, parts)
    return squares[..., ::2] + squares[..., 1::2]
