"""Distinguish fading from a second transmitter. Both reduce the coherence between receivers.

With two transmitters and no fading, the power ratios between receivers vary along a single line. With fading, they vary
in all directions. A single fading transmitter is still coherent within small time-frequency cells, across which the
channel is constant, whereas two transmitters are not.
"""

import math
from enum import IntEnum
from typing import Final

import numpy as np
import scipy.fft

from heimdall.numerics.arrival.bins import TINY, bins_within, phasor, tukey
from heimdall.numerics.arrival.recordings import AlignedRecordings, Samples, Span
from heimdall.numerics.arrival.searching.measurement.blocks import block_spectra, mixing_windows
from heimdall.numerics.arrival.searching.measurement.delays import Delays

_PIECES, _PIECE_BINS = 24, 1024
"""Maximum number of sections of a signal to analyse, and the time-bandwidth product of each section.

For a signal that is 3 kHz wide, the sections last 8 s in total.
"""
_TAPER: Final = 0.25
_LEVEL_VALUES: Final = 64
"""Number of samples averaged into each power estimate, which gives it a random error of 0.5 dB."""
_FEWEST_LEVELS: Final = 12
_FADING_DB: Final = 1.0
"""Threshold for detecting fading from the variation of the power ratios between receivers.

Two alternating transmitters move these ratios along one axis only, whereas fading moves them in all directions. The
threshold therefore applies to the standard deviation along the second principal axis. Rayleigh fading gives 5.6 dB, and
three equally strong propagation modes give 2.7 dB.
"""
_CELL_VALUES: Final = 16
_MOST_RECEIVERS: Final = _CELL_VALUES // 2
"""Maximum number of receivers to compare in a time-frequency cell. More would overfit the noise."""
_CELL_CUTS: Final = (1, 4, 16, 64)
"""Numbers of time slices into which a section of the signal is cut when testing for fading.

Each number is tried. A few long slices suit ionospheric fading, and many short ones suit a moving car.
"""
_SECOND_SHARE: Final = 0.11
"""Threshold for suspecting a second transmitter, as a fraction of the main signal's power.

It applies to the power that remains after a single signal has been fitted. In simulations, fading usually leaves less
than this, and a second transmitter leaves more.
"""
_RIDGE: Final = 1e-6
"""Diagonal loading, relative to the mean power, that keeps noise-free covariance matrices invertible."""


class Company(IntEnum):
    """Whether the recordings contain more than one transmitter. The numeric values are stored in caches."""

    NONE = 0
    SECOND_TRANSMITTER = 1
    FADING_OR_SECOND = 2


def company(recordings: AlignedRecordings, span: Span, delays: Delays) -> Company:
    """Decide whether inconsistent coherences are caused by a second transmitter or by fading.

    `Company.NONE` means that fading alone explains them.
    """
    pieces = _pieces(recordings, span, delays)
    if pieces is None or _fading_db(pieces) < _FADING_DB:
        return Company.SECOND_TRANSMITTER
    return Company.NONE if _second_share(pieces) < _SECOND_SHARE else Company.FADING_OR_SECOND


def _pieces(recordings: AlignedRecordings, span: Span, delays: Delays) -> Samples | None:
    """Return aligned, whitened sections of the signal, or None if the signal is too short.

    The shape is (receivers, sections, `_PIECE_BINS`).
    """
    rate_hz, (low_hz, high_hz) = recordings.rate_hz, delays.band
    size = scipy.fft.next_fast_len(math.ceil(_PIECE_BINS * rate_hz / (high_hz - low_hz)))
    lag_s = delays.lag_s - delays.lag_s[0]
    shift = np.rint(lag_s * rate_hz).astype(np.intp)
    start = max(span[0], -int(shift.min()))
    length = min(span[1], recordings.length - int(shift.max())) - start
    if (count := min(length // size, _PIECES)) < 1:
        return None
    windows = mixing_windows(tukey(size, _TAPER), -delays.offset_hz / rate_hz)
    first_bin, inside = bins_within((delays.band,), size, rate_hz)
    numbers = first_bin + np.arange(min(len(inside), _PIECE_BINS))
    spectra = np.zeros((len(shift), count, _PIECE_BINS), np.complex64)
    for piece, first in enumerate(start + np.arange(count) * (length // count)):
        iq = [recordings.row(row, at, at + size) for row, at in zip(delays.rows, first + shift, strict=True)]
        spectra[:, piece, : len(numbers)] = block_spectra(iq, windows, size, first_bin, len(numbers))[:, 0]
    spectra[..., : len(numbers)] *= phasor((lag_s - shift / rate_hz)[:, None] * numbers * rate_hz / size)[:, None]
    # A carrier would beat with another transmitter's, which looks like fading.
    power = np.square(np.abs(spectra))
    power /= power.mean(axis=(1, 2), keepdims=True) + np.float32(TINY)
    spectra /= np.sqrt(power.mean(axis=0) + np.float32(TINY))
    return np.asarray(scipy.fft.ifft(spectra), np.complex64)


def _fading_db(pieces: Samples) -> float:
    """Return the depth of fading in dB, from how the power ratios between receivers vary over time.

    Two alternating transmitters move these ratios along one axis only. The result is therefore their standard deviation
    along the second principal axis. Only times at which the signal is strong are used.
    """
    levels = np.square(np.abs(pieces)).reshape(len(pieces), -1, _LEVEL_VALUES).mean(axis=-1) + TINY
    levels_db = 10 * np.log10(levels / levels.mean(axis=-1, keepdims=True))
    common_db = levels_db.mean(axis=0)
    ratios_db = (levels_db - common_db)[:, common_db >= np.median(common_db)]
    if ratios_db.shape[1] < _FEWEST_LEVELS:
        return 0.0
    return math.sqrt(max(np.linalg.eigvalsh(np.cov(ratios_db))[-2], 0.0))


def _second_share(pieces: Samples) -> float:
    """Estimate the power of a second signal relative to the first, within small time-frequency cells.

    This is the residual power of a one-signal model, minus the noise estimated from a two-signal model.
    """
    pieces, products = pieces[:_MOST_RECEIVERS], []
    for cuts in _CELL_CUTS:
        spectra = scipy.fft.fft(pieces.reshape(len(pieces), -1, _PIECE_BINS // cuts), norm="ortho")
        cells = spectra.reshape(len(pieces), -1, _CELL_VALUES).swapaxes(0, 1).astype(np.complex128)
        products.append(cells @ cells.conj().mT)
    shapes = np.array(products) + (_RIDGE * np.abs(products[0]).mean() + TINY) * np.eye(len(pieces))
    # Equalise the receivers' noise, taken as the part of each recording that the other recordings cannot predict.
    gain = np.sqrt(np.median(np.linalg.inv(shapes).diagonal(axis1=2, axis2=3).real, axis=1).max(axis=0))
    powers = np.linalg.eigvalsh(shapes * np.outer(gain, gain)).sum(axis=1)
    rest_of_one, rest_of_two = (powers[:, :-signals].sum(axis=1).min() for signals in (1, 2))
    freedom = [(len(pieces) - signals) * (_CELL_VALUES - signals) for signals in (1, 2)]
    return float((rest_of_one - rest_of_two * freedom[0] / freedom[1]) / powers[:, -1].max())
