"""Tell paths that fade from a second transmitter. Both keep the receivers from being fully coherent.

With steady paths, the ratios of the receivers' powers only move between those of two transmitters, along one line. With
fading, they move in all directions. One transmitter is then still coherent within cells so small that the paths do not
change across them, whereas two are not. See `two_transmitters` under "Flags and warnings" in docs/methods.md.
"""

import math
from enum import IntEnum
from typing import Final

import numpy as np
import scipy.fft

from heimdall.dsp.arrival.bins import TINY, bins_within, phasor, tukey
from heimdall.dsp.arrival.recordings import AlignedRecordings, Samples, Span
from heimdall.dsp.arrival.searching.blocks import block_spectra, mixing_windows
from heimdall.dsp.arrival.searching.delays import Delays

_PIECES, _PIECE_BINS = 24, 1024
"""So many pieces, of this bandwidth times duration, are looked at: 8 s of a signal of 3 kHz, spread over its span."""
_TAPER: Final = 0.25
_LEVEL_VALUES: Final = 64
"""Of a power whose ratios are followed. Chance moves it by 0.5 dB."""
_FEWEST_LEVELS: Final = 12
_FADING_DB: Final = 1.0
"""Standard deviation of the ratios across their main direction. Rayleigh fading gives 5.6 dB, three equal modes 2.7."""
_CELL_VALUES: Final = 16
_MOST_RECEIVERS: Final = _CELL_VALUES // 2
"""That are compared in a cell; more would predict each other's noise."""
_CELL_CUTS: Final = (1, 4, 16, 64)
"""A piece is cut into so many times: from long, narrow cells for the ionosphere to short, wide ones for a car."""
_SECOND_SHARE: Final = 0.11
"""Power that one signal leaves unexplained. In simulations, fading mostly leaves less, and two transmitters more."""
_RIDGE: Final = 1e-6
"""Of the mean power: keeps the products of recordings without noise invertible."""


class Company(IntEnum):
    """Whether the receivers hear more than one transmitter. Caches store these values."""

    NONE = 0
    SECOND_TRANSMITTER = 1
    FADING_OR_SECOND = 2


def company(recordings: AlignedRecordings, span: Span, delays: Delays) -> Company:
    """Judge a span whose coherences contradict one transmitter on steady paths. `NONE` means that the paths fade."""
    pieces = _pieces(recordings, span, delays)
    if pieces is None or _fading_db(pieces) < _FADING_DB:
        return Company.SECOND_TRANSMITTER
    return Company.NONE if _second_share(pieces) < _SECOND_SHARE else Company.FADING_OR_SECOND


def _pieces(recordings: AlignedRecordings, span: Span, delays: Delays) -> Samples | None:
    """The band of each receiver (H, P, `_PIECE_BINS`), aligned, and with a level spectrum; None if it is too short."""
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
    """How far the ratios of the powers scatter in their second direction, while the signal is on."""
    levels = np.square(np.abs(pieces)).reshape(len(pieces), -1, _LEVEL_VALUES).mean(axis=-1) + TINY
    levels_db = 10 * np.log10(levels / levels.mean(axis=-1, keepdims=True))
    common_db = levels_db.mean(axis=0)
    ratios_db = (levels_db - common_db)[:, common_db >= np.median(common_db)]
    if ratios_db.shape[1] < _FEWEST_LEVELS:
        return 0.0
    return math.sqrt(max(np.linalg.eigvalsh(np.cov(ratios_db))[-2], 0.0))


def _second_share(pieces: Samples) -> float:
    """The power that one signal leaves unexplained in the cells, beyond the noise that two leave, over its own."""
    pieces, products = pieces[:_MOST_RECEIVERS], []
    for cuts in _CELL_CUTS:
        spectra = scipy.fft.fft(pieces.reshape(len(pieces), -1, _PIECE_BINS // cuts), norm="ortho")
        cells = spectra.reshape(len(pieces), -1, _CELL_VALUES).swapaxes(0, 1).astype(np.complex128)
        products.append(cells @ cells.conj().mT)
    shapes = np.array(products) + (_RIDGE * np.abs(products[0]).mean() + TINY) * np.eye(len(pieces))
    # What the others cannot predict of a receiver is its noise. That is made equal.
    gain = np.sqrt(np.median(np.linalg.inv(shapes).diagonal(axis1=2, axis2=3).real, axis=1).max(axis=0))
    powers = np.linalg.eigvalsh(shapes * np.outer(gain, gain)).sum(axis=1)
    one, two = (powers[:, :-signals].sum(axis=1).min() for signals in (1, 2))
    freedom = [(len(pieces) - signals) * (_CELL_VALUES - signals) for signals in (1, 2)]
    return float((one - two * freedom[0] / freedom[1]) / powers[:, -1].max())
