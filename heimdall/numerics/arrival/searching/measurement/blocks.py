"""Cut recordings into overlapping blocks, and compute the part of their spectra that holds the signal."""

import itertools
import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np
import numpy.typing as npt
import scipy.fft

from heimdall.numerics.arrival.bins import Floats, phasors, take_bins, tapered, tukey
from heimdall.numerics.arrival.recordings import AlignedRecordings, Samples
from heimdall.numerics.arrival.stacks import CACHED_VALUES
from heimdall.numerics.signal.spectrogram.stft import frames_of

_BLOCK_BINS: Final = 256
"""Target number of in-band frequency bins per time block, which gives 16 groups of 16 bins.

Weak signals get longer blocks, and therefore more bins.
"""
_BLOCK_SCORE: Final = 40.0
"""Target SNR of a time block, summed over its frequency bins.

The block's phase then has a standard deviation of 1/√(2·40) = 0.11 rad.
"""
_TAPER: Final = 0.5
"""Tapered fraction of a block's Tukey window, chosen so that a tone leaks into few bins."""
_HOP: Final = 1 - _TAPER / 2
"""Hop size as a fraction of the block length. Blocks overlap by one taper, so their windows add up to 1."""
_HOP_SLACK: Final = 0.1
"""Tolerance for dividing a signal into overlapping blocks, as a fraction of the hop size.

If no more than this is left after the last block, the blocks are spread slightly further apart instead of adding one.
"""
MANY_BLOCKS: Final = 4
"""Threshold for faster processing, as a number of time blocks.

A signal with at least this many blocks can use a simplified phase fit and the fastest FFT sizes.

With fewer blocks, the block length must fit the time span closely. It may then also have the prime factors 7 and 11,
for which the FFT is slower.
"""
_GROUPS: Final = (3, 16)
"""Minimum and maximum number of groups into which the frequency bins are divided.

Three groups are needed to test whether phase is linear in frequency. More than 16 bring little improvement.
"""
_GROUP_BINS: Final = 14
"""Minimum number of bins per frequency group.

Tones are detected by comparison with the group's median power, so a tone of up to five bins must not move that median.
"""
_GROUP_SCORE: Final = 15.0
"""Integrated SNR that a frequency group needs for its phase error to be small and nearly Gaussian."""
_LANES: Final = 4
"""Number of DFTs that scipy computes together in one SIMD register."""
_NO_BUFFER: Final = 16
"""The smallest buffer that numpy allows. Into a larger one, it would copy overlapping frames before it multiplies."""


@dataclass(frozen=True, slots=True)
class Blocks:
    """The layout of a short-time Fourier transform: `count` blocks of `size` samples, `hop` samples apart.

    The bins of each block are divided into `groups` frequency groups.
    """

    count: int
    size: int
    hop: int
    groups: int

    @classmethod
    def of(cls, length: int, bandwidth: float, weakest: float, coherent_bins: int) -> Blocks:
        """Choose the block layout for a signal. A weak signal gets longer blocks and fewer frequency groups.

        Args:
            length: samples in the span.
            bandwidth: width of the band as a share of the sample rate.
            weakest: lowest squared coherence of a receiver.
            coherent_bins: number of bins over which the phase is known to be steady.
        """
        bins = max(_BLOCK_BINS, min(_BLOCK_SCORE / weakest, coherent_bins))
        wanted = min(math.ceil(bins / bandwidth), length)
        size = scipy.fft.prev_fast_len(wanted, real=MANY_BLOCKS * wanted < length)
        count = 1 + math.ceil((length - size) / (_HOP * size) - _HOP_SLACK)
        groups = int(bandwidth * min(size / _GROUP_BINS, weakest * length / _GROUP_SCORE))
        return cls(
            count, size, (length - size) // (count - 1) if count > 1 else size, min(max(groups, _GROUPS[0]), _GROUPS[1])
        )

    @property
    def independent(self) -> float:
        """The effective number of independent time blocks, allowing for their overlap."""
        return self.hop * (self.count - 1) / self.size + _HOP

    @property
    def window(self) -> npt.NDArray[np.float32]:
        """The window function that is applied to each block."""
        return tukey(self.size, _TAPER)

    def transform(
        self, recordings: AlignedRecordings, starts: list[tuple[int, int]], windows: Samples, bins: range
    ) -> Samples:
        """Return the short-time spectra of H recordings, with shape (H, blocks, groups, bins per group).

        Args:
            starts: the row of each recording, and the sample at which its first block begins.
            windows: the window of each recording (H, size).
            bins: the numbers of the bins to keep.
        """

        def piece(rows: slice, first: int, count: int) -> Samples:
            begin, end = first * self.hop, (first + count - 1) * self.hop + self.size
            iq = [recordings.row(row, start + begin, start + end) for row, start in starts[rows]]
            spectra = block_spectra(iq, windows[rows], self.hop, bins.start, len(bins))
            return spectra.reshape(len(iq), count, self.groups, -1)

        row_step = CACHED_VALUES // (self.count * self.size)
        if row_step >= len(starts):
            return piece(slice(None), 0, self.count)
        block_step = self.count if row_step else _LANES * max(1, CACHED_VALUES // (_LANES * self.size))
        row_step = max(row_step, 1)
        found = np.empty((len(starts), self.count, self.groups, len(bins) // self.groups), np.complex64)
        for top, first in itertools.product(range(0, len(starts), row_step), range(0, self.count, block_step)):
            rows, count = slice(top, top + row_step), min(block_step, self.count - first)
            found[rows, first : first + count] = piece(rows, first, count)
        return found


def mixing_windows(window: npt.NDArray[np.float32], turns_per_sample: Floats) -> Samples:
    """Return one complex window per receiver, which also shifts the frequency by its `turns_per_sample`."""
    windows: Samples = tapered(phasors(np.zeros(len(turns_per_sample)), turns_per_sample, len(window)), window)
    return windows


def block_spectra(iq: Sequence[Samples], windows: Samples, hop: int, first_bin: int, bins: int) -> Samples:
    """Return a range of bins from each receiver's short-time spectra, with shape (receivers, blocks, bins).

    Each receiver has its own window.
    """
    size = windows.shape[1]
    with np.errstate():  # Leaving the block restores the buffer's size.
        np.setbufsize(_NO_BUFFER)
        blocks = np.multiply(frames_of(np.array(iq), size, hop), windows[:, None], order="C")
    return take_bins(scipy.fft.fft(blocks, overwrite_x=True), first_bin, bins)
