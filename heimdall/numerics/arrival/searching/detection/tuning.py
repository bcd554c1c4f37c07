"""Estimate arbitrarily large frequency offsets from the fine structure of the receivers' spectra.

A short section of a signal has a speckled magnitude spectrum, which each receiver sees shifted by its own offset. The
magnitude depends on neither delay nor phase, so one correlation along frequency finds each offset.
"""

from collections.abc import Callable
from typing import Final

import numpy as np
import scipy.fft

from heimdall.numerics.arrival.bins import Floats, tapered, tukey
from heimdall.numerics.arrival.recordings import AlignedRecordings, Span, around
from heimdall.numerics.arrival.searching.detection.ambiguity import vertex
from heimdall.numerics.arrival.searching.detection.levels import Levels
from heimdall.numerics.signal.spectra import padded_fft

_FRAME: Final = (64, 8192)
"""Minimum and maximum FFT frame length for the coarse search for frequency offsets, in samples.

A frame must be much longer than the delays between receivers. Its bins must also be narrow enough that the later fine
search can find the remaining offset.
"""
_FRAMES: Final = 4
_ENVELOPE_BINS: Final = 65
"""Width of the moving average that estimates the spectral envelope, which is removed before correlating."""
_SIGMAS: Final = 6.0
"""Detection threshold for a frequency offset, in standard deviations of the noise.

Noise exceeds it with a probability of 10⁻⁹ at each offset. A search over 16,000 offsets therefore gives a false alarm
in about one case of 60,000.
"""

Spectra = Callable[[Span, int], Levels]
"""`frame_spectra` of one set of recordings."""


def frame_spectra(recordings: AlignedRecordings, span: Span, middle: int) -> Levels:
    """Return the magnitude spectra of a few long frames, zero-padded twofold, of shape (receivers, frames, bins).

    Args:
        span: the range of samples that contains the signal.
        middle: the sample around which the signal is strongest.
    """
    length = span[1] - span[0]
    size = scipy.fft.prev_fast_len(min(max(length // 2, _FRAME[0]), _FRAME[1], length))
    frames = min(length // size, _FRAMES)
    iq = recordings.cut(*around(middle, frames * size, span)).reshape(-1, size)
    return np.abs(padded_fft(tapered(iq, tukey(size, 1.0)), 2 * size)).reshape(len(recordings), frames, -1)


def tuning_offsets_hz(magnitude: Levels, rate_hz: float, reference: int, most_hz: float) -> Floats:
    """Return each receiver's frequency offset from the median receiver, or 0 where no offset is detected.

    Args:
        magnitude: the spectra from `frame_spectra`.
        reference: index of a receiver that probably has the signal.
    """
    # The root keeps a carrier or a spur from deciding.
    level, size = np.sqrt(magnitude), magnitude.shape[-1] // 2
    fine = scipy.fft.rfft(level) * (1 - np.sinc(np.arange(size + 1, dtype=np.float32) * _ENVELOPE_BINS / (2 * size)))
    match = scipy.fft.irfft((fine * fine[reference].conj()).sum(axis=1))
    offsets_hz = scipy.fft.fftfreq(2 * size, 1 / rate_hz)
    rows, top = np.arange(len(match)), (match * (np.abs(offsets_hz) <= most_hz)).argmax(axis=-1)
    peak = match[rows, top]
    between = vertex(peak, match[rows, (top + np.array([[-1], [1]])) % (2 * size)])
    found_hz = offsets_hz[top] + between.clip(-1, 1) * offsets_hz[1]
    is_clear = peak > _SIGMAS * match.std(axis=-1)
    is_clear[reference] = True
    return np.asarray((found_hz - np.median(found_hz[is_clear])) * is_clear, np.float64)
