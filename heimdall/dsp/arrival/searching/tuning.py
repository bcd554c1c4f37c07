"""Frequency offsets of any size, from the fine structure of the receivers' power spectra.

A piece of a signal has a speckled spectrum, which every receiver shows at its own tuning. Its magnitude depends
neither on the delay nor on the phase, so one correlation over frequency finds each offset.
"""

from typing import Final

import numpy as np
import scipy.fft

from heimdall.dsp.arrival.bins import Floats, tapered, tukey
from heimdall.dsp.arrival.recordings import AlignedRecordings, Span, around
from heimdall.dsp.arrival.searching.ambiguity import vertex
from heimdall.dsp.spectra import padded_fft

_FRAME: Final = (64, 8192)
"""Least and greatest length. Frames must be long beside the delays, and resolve what a search of offsets covers."""
_FRAMES: Final = 4
_ENVELOPE_BINS: Final = 65
"""The mean over so many bins is the spectrum's envelope, which receivers' filters shape and which is taken away."""
_SIGMAS: Final = 6.0
"""Height of a peak that chance does not explain: among 16,000 offsets, it gives one in 60,000 receivers."""


def tuning_offsets_hz(recordings: AlignedRecordings, span: Span, middle: int, reference: int, most_hz: float) -> Floats:
    """By how much each receiver (R,) has the signal higher than the median one; 0 where nothing tells.

    Args:
        span: that has the signal.
        middle: the sample around which it is strongest.
        reference: a receiver that probably hears it.
    """
    length = span[1] - span[0]
    size = scipy.fft.prev_fast_len(min(max(length // 2, _FRAME[0]), _FRAME[1], length))
    frames = min(length // size, _FRAMES)
    iq = recordings.cut(*around(middle, frames * size, span)).reshape(-1, size)
    # The root keeps a carrier or a spur from deciding.
    level = np.sqrt(np.abs(padded_fft(tapered(iq, tukey(size, 1.0)), 2 * size))).reshape(len(recordings), frames, -1)
    fine = scipy.fft.rfft(level) * (1 - np.sinc(np.arange(size + 1, dtype=np.float32) * _ENVELOPE_BINS / (2 * size)))
    match = scipy.fft.irfft((fine * fine[reference].conj()).sum(axis=1))
    offsets_hz = scipy.fft.fftfreq(2 * size, 1 / recordings.rate_hz)
    rows, top = np.arange(len(match)), (match * (np.abs(offsets_hz) <= most_hz)).argmax(axis=-1)
    peak = match[rows, top]
    between = vertex(peak, match[rows, (top + np.array([[-1], [1]])) % (2 * size)])
    found_hz = offsets_hz[top] + between.clip(-1, 1) * offsets_hz[1]
    is_clear = peak > _SIGMAS * match.std(axis=-1)
    is_clear[reference] = True
    return np.asarray((found_hz - np.median(found_hz[is_clear])) * is_clear, np.float64)
