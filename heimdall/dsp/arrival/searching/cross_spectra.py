"""Cross-spectra of recordings whose rough lags and frequency offsets are known.

The recordings are aligned and cut into blocks. Each block gets its own phase, so that oscillators may wander and
signals may fade. The cross-spectra are summed over the blocks and over a few groups of neighbouring bins.
See "Delay and its sigma" in docs/methods.md.
"""

import math
from dataclasses import dataclass
from typing import Final

import numpy as np
import numpy.typing as npt
import scipy.fft

from heimdall.dsp.arrival.bins import TINY, Floats, bins_within, phasor, phasors, take_bins, tukey
from heimdall.dsp.arrival.recordings import AlignedRecordings, Samples, Span
from heimdall.dsp.arrival.searching.ambiguity import Detection
from heimdall.dsp.arrival.spec import Band

Reals = npt.NDArray[np.float32]

MAX_SNR: Final = 1e5
"""Of a group; single precision does not resolve more."""
_BLOCK_BINS: Final = 256
"""Bins of a block within the band, unless the signal is weak: 16 for each of 16 groups."""
_BLOCK_SCORE: Final = 40.0
"""Signal-to-noise ratio that the sum over a block needs, so that its phase is known to 0.11 rad."""
_TAPER: Final = 0.5
"""Share of a block in its tapers. Chosen so that a line leaks into few bins."""
_HOP: Final = 1 - _TAPER / 2
"""Blocks overlap by one taper, so that their windows add up to 1."""
_HOP_SLACK: Final = 0.1
"""Share of a hop that does not get a block of its own; the other blocks move apart instead."""
_GROUPS: Final = (3, 16)
"""Least and greatest number of groups. Three test a line; more than 16 cost time and show little more."""
_GROUP_BINS: Final = 14
"""Least number of a block's bins in a group, so that a line of up to five bins does not move their median."""
_GROUP_SCORE: Final = 15.0
"""Signal-to-noise ratio that the sum over a group needs, so that its phase error is small and nearly normal."""
_MIN_BINS: Final = 24
"""Least bandwidth times duration: eight values for each of three groups."""
_LINE: Final = 12.0
"""A bin with this multiple of its group's median power is a line. Noise reaches it in 1 of 2¹² bins of one block."""
_EVEN: Final = 2.0
"""Mean square of the powers of an even spectrum's bins in a single block, over their squared mean."""
_PRESENT: Final = 0.25
"""A block holds the signal if its squared coherence is at least this share of the best block's."""
_CRASH: Final = 2
"""A block with more than this many times the usual incoherent power is weighted down in proportion."""


@dataclass(frozen=True, eq=False, slots=True)
class CrossSpectra:
    """Cross-spectra of H aligned recordings in J groups of bins. The reference of the detection is the first.

    Attributes:
        coherence: complex (J, H, H).
        log_amplitude: of each recording (J, H).
        by_block: with the reference, complex (H, blocks, J).
        values: number of independent values in each group (J,).
        frequency_hz: centroid of each group (J,).
        edges_hz: of the groups (J + 1,).
        offset_hz: what remained of the frequency offsets (H,).
    """

    coherence: npt.NDArray[np.complex128]
    log_amplitude: Floats
    by_block: Samples
    values: Floats
    frequency_hz: Floats
    edges_hz: Floats
    offset_hz: Floats


@dataclass(frozen=True, slots=True)
class _Blocks:
    """How a span is cut: `count` blocks of `size` samples, `hop` apart, whose bins form so many `groups`."""

    count: int
    size: int
    hop: int
    groups: int

    @classmethod
    def of(cls, length: int, bandwidth: float, weakest: float, coherent_bins: int) -> "_Blocks":
        """Choose longer blocks and fewer groups for a weak signal.

        Args:
            length: samples in the span.
            bandwidth: width of the band as a share of the sample rate.
            weakest: lowest squared coherence of a receiver.
            coherent_bins: number of bins over which the phase is known to be steady.
        """
        bins = max(_BLOCK_BINS, min(_BLOCK_SCORE / weakest, coherent_bins))
        size = scipy.fft.prev_fast_len(min(math.ceil(bins / bandwidth), length))
        count = 1 + math.ceil((length - size) / (_HOP * size) - _HOP_SLACK)
        groups = int(bandwidth * min(size / _GROUP_BINS, weakest * length / _GROUP_SCORE))
        return cls(count, size, (length - size) // max(count - 1, 1), min(max(groups, _GROUPS[0]), _GROUPS[1]))

    @property
    def independent(self) -> float:
        """Number of independent values in each bin."""
        return self.hop * (self.count - 1) / self.size + _HOP

    def transform(
        self, recordings: AlignedRecordings, rows: list[int], starts: npt.NDArray[np.intp], step: Floats
    ) -> Samples:
        """DFTs (H, count, size) of tapered blocks; each recording has its own start, and turns by its `step`."""
        windows = phasors(np.zeros(len(rows)), step, self.size) * tukey(self.size, _TAPER)
        found = np.empty((len(rows), self.count, self.size), np.complex64)
        for target, row, start, window in zip(found, rows, starts.tolist(), windows, strict=True):
            np.multiply(recordings.frames(row, start, (self.count, self.size), self.hop), window, out=target)
        return np.asarray(scipy.fft.fft(found, overwrite_x=True))


def cross_spectra(
    recordings: AlignedRecordings, span: Span, bands: tuple[Band, ...], found: Detection, rows: list[int]
) -> CrossSpectra | None:
    """Cross-spectra of these rows, of which the first is the reference. None if they share too few samples."""
    rate_hz, width_hz = recordings.rate_hz, bands[-1][1] - bands[0][0]
    shift = np.rint(found.lag_s[rows] * rate_hz).astype(np.intp)
    start = max(span[0], -int(shift.min()))
    length = min(span[1], recordings.length - int(shift.max())) - start
    if length * width_hz / rate_hz < _MIN_BINS:
        return None
    blocks = _Blocks.of(length, width_hz / rate_hz, float(found.coherence[rows].min()) ** 2, found.bins)
    step = -found.offset_hz[rows] / rate_hz
    numbers, inside = bins_within(bands, blocks.size, rate_hz, multiple=blocks.groups)
    spectra = take_bins(blocks.transform(recordings, rows, start + shift, step), numbers)

    spacing_hz = rate_hz / blocks.size
    frequency_hz = numbers * spacing_hz
    power, kept = _power_without_lines(spectra, inside, blocks.groups)
    total = power.sum(axis=-1) + np.float32(TINY)
    # Take out the fraction of a sample that is left of each lag, and scale each group to the power 1.
    turn = phasor((found.lag_s[rows] - shift / rate_hz)[:, None] * frequency_hz)
    spectra *= (turn * (kept / np.sqrt(total)[:, :, None]).reshape(turn.shape))[:, None]

    # Turn each block to the phase of the reference, then sum all pairs over the blocks.
    grouped = spectra.reshape(len(rows), blocks.count, blocks.groups, -1)
    by_block = np.vecdot(grouped[0], grouped)
    sums = by_block.sum(axis=-1)
    weight = _block_weights(np.abs(sums), np.vecdot(spectra.view(np.float32), spectra.view(np.float32)))
    rotation = sums.conj() / (np.abs(sums) + np.float32(TINY))
    spectra *= (rotation * np.sqrt(weight))[:, :, None]
    by_group = grouped.transpose(2, 0, 1, 3).reshape(blocks.groups, len(rows), -1)
    covariance = np.vecdot(by_group[:, None], by_group[:, :, None]).astype(np.complex128)
    amplitude = np.sqrt(covariance.diagonal(axis1=1, axis2=2).real + TINY)

    share = power[0] + np.float32(TINY)
    # The mean rotation from one block to the next is what remains of the frequency offset.
    turned = np.vecdot(sums[:, :-1], sums[:, 1:] * (weight[:-1] * weight[1:])) * phasor(step * blocks.hop)
    return CrossSpectra(
        coherence=covariance / (amplitude[:, :, None] * amplitude[:, None, :]),
        log_amplitude=np.log(amplitude) + 0.5 * np.log(total.T),
        by_block=by_block * (rotation * weight)[:, :, None],
        values=_effective_bins(power, total, kept) * (blocks.independent * float(weight.mean())),
        frequency_hz=np.vecdot(share, frequency_hz.reshape(share.shape)) / share.sum(axis=-1),
        edges_hz=(numbers[0] - 0.5 + np.arange(blocks.groups + 1) * kept.shape[-1]) * spacing_hz,
        offset_hz=np.angle(turned) * (rate_hz / (2 * np.pi * blocks.hop) if blocks.count > 1 else 0.0),
    )


def _power_without_lines(spectra: Samples, inside: Reals, groups: int) -> tuple[Reals, Reals]:
    """Power (H, J, size) of spectra (H, blocks, K) at the bins to keep; and 1 for these bins (J, size), else 0.

    They are `inside` the bands (K,), and not at a line in any of the spectra.
    """
    parts = spectra.view(np.float32)
    squares = np.einsum("rbk,rbk->rk", parts, parts)
    power = (squares[:, ::2] + squares[:, 1::2]).reshape(len(spectra), groups, -1)
    median = np.sort(power, axis=-1)[:, :, power.shape[-1] // 2, None]
    lines = (power > _LINE * median).any(axis=0).ravel()
    near = lines.copy()
    near[1:] |= lines[:-1]
    near[:-1] |= lines[1:]
    kept = (inside * ~near).reshape(groups, -1)
    return power * kept, kept


def _effective_bins(power: Reals, total: Reals, kept: Reals) -> Floats:
    """Number of bins that count in each group (J,): at the edge of a filter, signal and noise are in only a few."""
    share = (power / total[:, :, None]).mean(axis=0, dtype=np.float64)
    found: Floats = np.minimum(kept.sum(axis=-1), _EVEN / (np.vecdot(share, share) + TINY))
    return found


def _block_weights(cross: Reals, power: Reals) -> Reals:
    """Weight of each block: none without the signal, and little if a crash of noise or another signal is in it.

    Args:
        cross: magnitude of the sum with the reference, which is the first (H, blocks).
        power: of each recording (H, blocks).
    """
    explained = np.square(cross[1:]) / (power[0] + np.float32(TINY))
    coherence = (explained / (power[1:] + np.float32(TINY))).sum(axis=0)
    present = coherence >= _PRESENT * coherence.max()
    rest = np.maximum((power[1:] - explained).sum(axis=0), np.float32(TINY))
    usual = np.sort(rest[present])[np.count_nonzero(present) // 2]
    weight: Reals = np.minimum(_CRASH * usual / rest, 1) * present
    return weight
