"""Cross-spectra of recordings whose rough lags and frequency offsets are known.

The recordings are aligned and cut into blocks. `phase_track` follows their phases, so that oscillators may wander and
signals may fade. The cross-spectra are then summed over the blocks and over a few groups of neighbouring bins.
See "Delay and its sigma" in docs/methods.md.
"""

import itertools
import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, NamedTuple

import numpy as np
import numpy.typing as npt
import scipy.fft

from heimdall.dsp.arrival.bins import TINY, Floats, bins_within, phasor, phasors, take_bins, tukey
from heimdall.dsp.arrival.recordings import AlignedRecordings, Samples, Span
from heimdall.dsp.arrival.searching.ambiguity import Detection
from heimdall.dsp.arrival.searching.phase_track import Cells, PhaseTrack, free_phases, track_phases
from heimdall.dsp.arrival.searching.steadiness import Steadiness, steadiness
from heimdall.dsp.arrival.spec import Band

Reals = npt.NDArray[np.float32]
Indices = npt.NDArray[np.intp]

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
_MANY_BLOCKS: Final = 4
"""Fewer blocks must fit their span closely, so their length may have the slower factors 7 and 11."""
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
_STEADY_LINE: Final = 0.4
"""A line that is on for less than this share of the time is a hop. Chosen at half of what noise seems to be, π/4."""
_EVEN: Final = 2.0
"""Mean square of the powers of an even spectrum's bins in a single block, over their squared mean."""
_PRESENT: Final = 0.25
"""A block holds the signal if its squared coherence is at least this share of the best block's."""
_CRASH: Final = 2
"""A block with more than this many times the usual incoherent power is weighted down in proportion."""
_CLEAR: Final = 0.5
"""Least squared coherence of a block whose own phase is good enough: with 256 bins, it is known to 0.05 rad."""
_SWEEPING: Final = 0.15
"""Rms of sin(2π·t) over the groups' times t in a block from which a signal may be a chirp. Noise has about 0.06."""
_LOUD: Final = 0.5
"""A block's coherence is watched for a change if it has this share of the signal's mean power; a pause has less."""
_CACHED_SAMPLES: Final = 1 << 17
"""Samples that are transformed at once: 1 MiB, which stays in the processor's cache."""
_LANES: Final = 4
"""DFTs that scipy computes together in one vector register."""


class BlockLags(NamedTuple):
    """The middle of each block (B,), its lags' reciprocal variance (H, B), and that times what is left of them."""

    time_s: Floats
    weight: Floats
    score: Floats


@dataclass(frozen=True, eq=False, slots=True)
class CrossSpectra:
    """Cross-spectra of H aligned recordings in J groups of bins. The reference of the detection is the first.

    Attributes:
        coherence: complex (J, H, H).
        log_amplitude: of each recording (J, H).
        values: number of independent values in each group (J,).
        frequency_hz: centroid of each group (J,).
        edges_hz: of the groups (J + 1,).
        lag_s: the lags by which the recordings were aligned in the end (H,).
        offset_hz: likewise, their frequency offsets (H,).
        coupling: factor on the variance of each lag, because phases and offsets had to be fitted too (H,).
        scatter_s2: variance of each lag against the reference, by the scatter of its blocks (H,).
        drift_s2: variance of each lag over time, beyond its noise (H,).
        moved: greatest rotation across a cell that the rough lags and offsets had left, in cycles.
        change: the samples within which a receiver's lag or coherence seems to change, if there are any.
    """

    coherence: npt.NDArray[np.complex128]
    log_amplitude: Floats
    values: Floats
    frequency_hz: Floats
    edges_hz: Floats
    lag_s: Floats
    offset_hz: Floats
    coupling: Floats
    scatter_s2: Floats
    drift_s2: Floats
    moved: float
    change: Span | None
    blocks: BlockLags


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
        wanted = min(math.ceil(bins / bandwidth), length)
        size = scipy.fft.prev_fast_len(wanted, real=_MANY_BLOCKS * wanted < length)
        count = 1 + math.ceil((length - size) / (_HOP * size) - _HOP_SLACK)
        groups = int(bandwidth * min(size / _GROUP_BINS, weakest * length / _GROUP_SCORE))
        return cls(
            count, size, (length - size) // (count - 1) if count > 1 else size, min(max(groups, _GROUPS[0]), _GROUPS[1])
        )

    @property
    def independent(self) -> float:
        """Number of independent values in each bin."""
        return self.hop * (self.count - 1) / self.size + _HOP

    def transform(
        self, recordings: AlignedRecordings, rows: list[int], starts: list[int], windows: Samples, numbers: Indices
    ) -> Samples:
        """Some bins (H, count, K) of the blocks of these rows; each has its own start and its own window."""
        found = np.empty((len(rows), self.count, len(numbers)), np.complex64)
        row_step = max(1, _CACHED_SAMPLES // (self.count * self.size))
        block_step = _LANES * max(1, _CACHED_SAMPLES // (_LANES * self.size)) if row_step == 1 else self.count
        for top, first in itertools.product(range(0, len(rows), row_step), range(0, self.count, block_step)):
            target = found[top : top + row_step, first : first + block_step]
            blocks = np.empty((*target.shape[:2], self.size), np.complex64)
            for index, out in enumerate(blocks, top):
                frames = recordings.frames(rows[index], starts[index] + first * self.hop, out.shape, self.hop)
                np.multiply(frames, windows[index], out=out)
            take_bins(scipy.fft.fft(blocks, overwrite_x=True), numbers, out=target)
        return found


def cross_spectra(
    recordings: AlignedRecordings, span: Span, bands: tuple[Band, ...], found: Detection, rows: list[int]
) -> CrossSpectra | None:
    """Cross-spectra of these rows, of which the first is the reference. None if they share too few samples."""
    rate_hz, width_hz = recordings.rate_hz, bands[-1][1] - bands[0][0]
    lag_s, step = found.lag_s[rows], -found.offset_hz[rows] / rate_hz
    shift = np.rint(lag_s * rate_hz).astype(np.intp)
    start = max(span[0], -int(shift.min()))
    length = min(span[1], recordings.length - int(shift.max())) - start
    if length * width_hz / rate_hz < _MIN_BINS:
        return None
    blocks = _Blocks.of(length, width_hz / rate_hz, float(found.coherence[rows].min()) ** 2, found.bins)
    numbers, inside = bins_within(bands, blocks.size, rate_hz, multiple=blocks.groups)
    starts = (start + shift).tolist()
    windows = phasors(np.zeros(len(rows)), step, blocks.size) * tukey(blocks.size, _TAPER)
    spectra = blocks.transform(recordings, rows, starts, windows, numbers)
    frequency_hz = numbers * (rate_hz / blocks.size)

    # Take out the fraction of a sample that is left of each lag, and scale each group to the power 1.
    power, kept = _power_without_lines(spectra, inside, blocks.groups)
    total = power.sum(axis=-1) + np.float32(TINY)
    turn = phasor((lag_s - shift / rate_hz)[:, None] * frequency_hz)
    turn *= (kept / np.sqrt(total)[:, :, None]).reshape(turn.shape)
    spectra *= turn[:, None]
    grouped = spectra.reshape(len(spectra), blocks.count, blocks.groups, -1)
    values = _effective_bins(power, total, kept) * blocks.independent
    share = power[0] + np.float32(TINY)
    centroid_hz = np.vecdot(share, frequency_hz.reshape(share.shape)) / share.sum(axis=-1)

    def timed() -> Samples:
        time = (np.arange(blocks.size, dtype=np.float32) - blocks.size / 2) / blocks.hop
        return np.asarray(blocks.transform(recordings, rows[:1], starts, windows[:1] * time, numbers)[0] * turn[0])

    centroid = (centroid_hz - frequency_hz[0]) * (blocks.size / (rate_hz * len(numbers))) - 0.5
    rotation, track, steady, used, (score, information) = _align(grouped, values, step * blocks.hop, centroid, timed)

    covariance = _covariance(grouped, rotation)
    amplitude = np.sqrt(covariance.diagonal(axis1=1, axis2=2).real + TINY)
    lag_unit_s, offset_unit_hz = blocks.size / (2 * np.pi * len(numbers) * rate_hz), rate_hz / (2 * np.pi * blocks.hop)
    changed = start + (steady.change or 0) * blocks.hop
    return CrossSpectra(
        coherence=covariance / (amplitude[:, :, None] * amplitude[:, None, :]),
        log_amplitude=np.log(amplitude) + 0.5 * np.log(total.T),
        values=values * used,
        frequency_hz=centroid_hz,
        edges_hz=(numbers[0] - 0.5 + np.arange(blocks.groups + 1) * kept.shape[-1]) * (rate_hz / blocks.size),
        lag_s=lag_s + track.lag * lag_unit_s,
        offset_hz=found.offset_hz[rows] + track.offset * offset_unit_hz,
        coupling=track.coupling,
        scatter_s2=track.variance * steady.scatter * lag_unit_s**2,
        drift_s2=steady.drift * lag_unit_s**2,
        moved=max(np.abs(track.lag).max() / blocks.groups, np.abs(track.offset).max()) / (2 * np.pi),
        change=(changed - blocks.hop, changed + blocks.size) if steady.change else None,
        blocks=BlockLags(
            (start + blocks.size / 2 + blocks.hop * np.arange(blocks.count)) / rate_hz,
            information / lag_unit_s**2,
            score / lag_unit_s,
        ),
    )


def _align(
    grouped: Samples, values: Floats, turns: Floats, centroid: Floats, timed: Callable[[], Samples]
) -> tuple[Samples, PhaseTrack, Steadiness, float, Floats]:
    """Find the factors (H, B, J) that turn all cells to the phase of the reference, and weight their blocks.

    Args:
        grouped: spectra (H, B, J, bins), each group with the power 1.
        values: number of independent values in each group (J,).
        turns: rotation from block to block that takes out the rough frequency offsets (H,).
        centroid: frequency of each group (J,), in band widths from the middle.
        timed: computes the spectra (B, K) of the reference times the time from the middle of its block, in hops.

    Returns:
        These factors, the phases that they take out, how steady the blocks are, their mean weight, and the
        score and the information (2, H, B) of their own lags.
    """
    _, blocks, groups, bins = grouped.shape
    reference, parts = grouped[0], grouped.view(np.float32)
    cross, power = np.vecdot(reference, grouped), np.vecdot(parts, parts) + np.float32(TINY)
    block_power = power.sum(axis=-1)
    coherence = np.square(np.abs(cross.sum(axis=-1)) / np.sqrt(block_power[0])) / block_power
    weight = _block_weights(coherence[1:], block_power[1:])
    number, used = weight.nonzero()[0], float(weight.sum()) / blocks
    present = number if len(number) < blocks else slice(None)  # A slice copies nothing.

    # Hannan and Thomson's weights, from the cells' magnitudes because their phases are not known yet.
    group_amplitude = np.sqrt(weight @ power, dtype=np.float64)
    norm = group_amplitude[0] * group_amplitude
    magnitude = (weight @ np.abs(cross)) / norm
    gain = 2 * used * values * magnitude / (np.maximum(1 - np.square(magnitude), 1 / MAX_SNR) * norm)
    advance = phasor(turns[:, None] * number)[:, :, None]
    cross = cross[:, present] * (advance * weight[present, None]) * gain[:, None]
    is_plain = len(number) == blocks >= _MANY_BLOCKS and coherence.min() > _CLEAR and not _sweeps(reference)
    track = free_phases(cross, centroid) if is_plain else None
    if track is None:
        place = np.arange(groups * bins, dtype=np.float32).reshape(groups, bins) / (groups * bins) - 0.5
        moments = np.vecdot(reference, np.array([reference * place, timed().reshape(reference.shape)])).real
        frequency, time = (moments / power[0])[:, present].astype(np.float64)
        floor = np.square(magnitude) * (values / (2 * blocks))
        track = track_phases(Cells(cross, floor, frequency, time, number.astype(np.float64)))
    rotation = np.zeros(power.shape, np.complex64)
    rotation[:, present] = track.rotation * (advance * np.sqrt(weight[present, None]))

    score, information = own = np.zeros((2, *coherence.shape))
    score[:, present], information[:, present] = track.score, track.information
    loud = block_power > _LOUD * (block_power @ weight)[:, None] / (used * blocks)
    return rotation, track, steadiness(score, information, coherence, 1.0 * (loud[0] & loud)), used, own


def _sweeps(spectra: Samples) -> bool:
    """Whether the groups of spectra (B, J, bins) get their power at fixed times in a block, as from a chirp."""
    # The phase from one bin to the next is the time at which their power comes.
    sines = np.vecdot(spectra[..., :-1], spectra[..., 1:]).imag.sum(axis=0)
    return bool(sines @ sines > len(sines) * _SWEEPING**2)


def _covariance(grouped: Samples, rotation: Samples) -> npt.NDArray[np.complex128]:
    """Products (J, H, H) of all pairs of spectra (H, B, J, bins), after each cell is multiplied by its rotation."""
    receivers, _, groups, _ = grouped.shape
    by_group, factors = grouped.transpose(2, 0, 1, 3), rotation.transpose(2, 0, 1)[..., None]
    found, step = np.empty((groups, receivers, receivers), np.complex128), max(1, _CACHED_SAMPLES // by_group[0].size)
    for some in (slice(first, first + step) for first in range(0, groups, step)):
        turned = np.multiply(by_group[some], factors[some], order="C").reshape(len(found[some]), receivers, -1)
        found[some] = np.vecdot(turned[:, None], turned[:, :, None])
    return found


def _power_without_lines(spectra: Samples, inside: Reals, groups: int) -> tuple[Reals, Reals]:
    """Power (H, J, size) of spectra (H, blocks, K) at the bins to keep; and 1 for these bins (J, size), else 0.

    They are `inside` the bands (K,), and not at a line in any of the spectra, unless it comes and goes in all.
    """
    parts = spectra.view(np.float32)
    squares = np.einsum("rbk,rbk->rk", parts, parts)
    power = (squares[:, ::2] + squares[:, 1::2]).reshape(len(spectra), groups, -1)
    median = np.sort(power, axis=-1)[:, :, power.shape[-1] // 2, None]
    lines = (power > _LINE * median).any(axis=0).ravel()
    if lines.any():
        blocks_on = np.square(np.abs(spectra[:, :, lines]).sum(axis=1)) / (
            power.reshape(len(power), -1)[:, lines] + TINY
        )
        lines[lines] = blocks_on.max(axis=0) >= _STEADY_LINE * spectra.shape[1]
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


def _block_weights(coherence: Reals, power: Reals) -> Reals:
    """Weight of each block: none without the signal, and little if a crash of noise or another signal is in it.

    Args:
        coherence: squared coherence of the others with the reference (H - 1, blocks).
        power: their power (H - 1, blocks).
    """
    total = coherence.sum(axis=0)
    present = total >= _PRESENT * total.max()
    rest = np.maximum((power * (1 - coherence)).sum(axis=0), np.float32(TINY))
    usual = np.sort(rest[present])[np.count_nonzero(present) // 2]
    weight: Reals = np.minimum(_CRASH * usual / rest, 1) * present
    return weight
