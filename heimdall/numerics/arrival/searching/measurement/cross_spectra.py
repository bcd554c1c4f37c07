"""Cross-spectra of recordings whose rough lags and frequency offsets are known.

The recordings are aligned and cut into blocks. `phase_track` follows their phases, so that oscillators may wander and
signals may fade. The cross-spectra are then summed over the blocks and over a few groups of neighbouring bins.
See "Delay and its sigma" in docs/methods.md.
"""

import math
from typing import Final, NamedTuple

import numpy as np
import numpy.typing as npt

from heimdall.numerics.arrival.bins import Floats, bins_within, largest
from heimdall.numerics.arrival.recordings import AlignedRecordings, Span
from heimdall.numerics.arrival.searching.detection.ambiguity import Detection
from heimdall.numerics.arrival.searching.measurement.blocks import MANY_BLOCKS, Blocks, mixing_windows
from heimdall.numerics.arrival.searching.measurement.cells import (
    Cells,
    cell_centroids,
    normalise_groups,
    pair_coherences,
    weighted_cells,
)
from heimdall.numerics.arrival.searching.measurement.phase_track import PhaseTrack, free_phases, track_phases
from heimdall.numerics.arrival.searching.measurement.steadiness import steadiness
from heimdall.numerics.arrival.spec import Band

_MIN_BINS: Final = 24
"""Minimum time-bandwidth product for measuring a delay.

The band is divided into at least three frequency groups, and each needs eight independent samples.
"""
_CLEAR: Final = 0.5
"""Minimum squared coherence for estimating the phase of each time block independently.

At this coherence, a block of 256 frequency bins has a phase error of about 0.05 rad.
"""
_SWEEPING: Final = 0.15
"""Value of the statistic `Cells.sweep` above which a signal may be a chirp. Noise gives about 0.06."""
_MOVING: Final = 0.03
"""Largest relative increase in a lag's variance that is accepted in return for a faster fit.

The fast fit gives each time block an independent phase. If that increases the variance by more than 3 %, the full fit
is used, which tracks the phase from block to block.
"""


class BlockLags(NamedTuple):
    """The lag that remains in each time block after the recordings have been aligned, with its weight.

    Attributes:
        time_s: the centre time of each block.
        weight: inverse variance of each lag, of shape (receivers, blocks).
        score: each residual lag multiplied by its weight.
    """

    time_s: Floats
    weight: Floats
    score: Floats


class CrossSpectra(NamedTuple):
    """The cross-spectra of H aligned recordings in J frequency groups. The reference receiver comes first.

    Attributes:
        coherence: complex coherence of each pair (J, H, H).
        log_amplitude: log amplitude of each recording (J, H).
        values: number of independent values in each group (J,).
        frequency_hz: centroid of each group (J,).
        low_hz: lower edge of the first group.
        group_hz: width of a group.
        lag_s: total lag removed from each recording (H,).
        offset_hz: total frequency offset removed from each recording (H,).
        coupling: factor by which also fitting phases and offsets increases each lag's variance (H,).
        scatter_s2: variance of each lag relative to the reference, estimated from the scatter of its blocks (H,).
        drift_s2: variance of each lag over time, in excess of noise (H,).
        moved: largest phase rotation across a cell that the coarse lags and offsets left, in cycles.
        change: range of samples in which a receiver's lag or coherence seems to step, or None.
    """

    coherence: npt.NDArray[np.complex128]
    log_amplitude: Floats
    values: Floats
    frequency_hz: Floats
    low_hz: float
    group_hz: float
    lag_s: Floats
    offset_hz: Floats
    coupling: Floats
    scatter_s2: Floats
    drift_s2: Floats
    moved: float
    change: Span | None
    blocks: BlockLags


def cross_spectra(
    recordings: AlignedRecordings, span: Span, bands: tuple[Band, ...], found: Detection, rows: list[int]
) -> CrossSpectra | None:
    """Compute the cross-spectra of the receivers `rows`, the first of which is the reference.

    Return None if they have too few samples in common.
    """
    rate_hz, width_hz = recordings.rate_hz, bands[-1][1] - bands[0][0]
    lag_s, offset_hz = found.lag_s.take(rows), found.offset_hz.take(rows)
    lag = lag_s * rate_hz
    whole_lag = np.rint(lag)
    shifts = [int(samples) for samples in whole_lag.tolist()]
    start = max(span[0], -min(shifts))
    length = min(span[1], recordings.length - max(shifts)) - start
    if length * width_hz / rate_hz < _MIN_BINS:
        return None
    blocks = Blocks.of(length, width_hz / rate_hz, min(found.coherence.take(rows).tolist()) ** 2, found.bins)
    first_bin, inside = bins_within(bands, blocks.size, rate_hz, multiple=blocks.groups)
    bins = range(first_bin, first_bin + len(inside))

    # Whole samples of a lag are removed by where the blocks start, the fraction in their spectra.
    starts = [(row, start + shift) for row, shift in zip(rows, shifts, strict=True)]
    turns_per_sample = offset_hz / -rate_hz
    windows = mixing_windows(blocks.window, turns_per_sample)
    spectra = blocks.transform(recordings, starts, windows, bins)
    groups = normalise_groups(spectra, inside, first_bin, (lag - whole_lag) / blocks.size)
    values = groups.effective_bins * blocks.independent
    cells = weighted_cells(spectra, values, turns_per_sample * blocks.hop)

    track = _short_fit(cells, groups.centroid)
    if track is None:
        hops = (np.arange(blocks.size, dtype=np.float32) - blocks.size / 2) / blocks.hop
        timed = blocks.transform(recordings, starts[:1], windows[:1] * hops, bins)[0] * groups.factors[0]
        frequency, time = cell_centroids(spectra[0], timed).take(cells.number, axis=1)
        track = track_phases(cells.cross, cells.floor, frequency, time, cells.number)
    score, information = _in_all_blocks(track.score, cells), _in_all_blocks(track.information, cells)
    steady = steadiness(score, information, cells.coherence, cells.loud)
    pairs = pair_coherences(spectra, cells.number, cells.block_factor, track.rotation, groups.power)

    bin_hz = rate_hz / blocks.size
    band_hz = len(bins) * bin_hz
    lag_unit_s, offset_unit_hz = 1 / (math.tau * band_hz), rate_hz / (math.tau * blocks.hop)
    changed, first_middle = start + (steady.change or 0) * blocks.hop, start + blocks.size / 2
    time_s = np.arange(first_middle, first_middle + blocks.count * blocks.hop, blocks.hop) / rate_hz
    return CrossSpectra(
        coherence=pairs.coherence,
        log_amplitude=pairs.log_amplitude,
        values=values * cells.mean_weight,
        frequency_hz=first_bin * bin_hz + band_hz / 2 + groups.centroid * band_hz,
        low_hz=(first_bin - 0.5) * bin_hz,
        group_hz=band_hz / blocks.groups,
        lag_s=lag_s + track.lag * lag_unit_s,
        offset_hz=offset_hz + track.offset * offset_unit_hz,
        coupling=track.coupling,
        scatter_s2=track.variance * steady.scatter * lag_unit_s**2,
        drift_s2=steady.drift * lag_unit_s**2,
        moved=max(largest(track.lag) / blocks.groups, largest(track.offset)) / math.tau,
        change=(changed - blocks.hop, changed + blocks.size) if steady.change else None,
        blocks=BlockLags(time_s, information / lag_unit_s**2, score / lag_unit_s),
    )


def _short_fit(cells: Cells, centroid: Floats) -> PhaseTrack | None:
    """Fit an independent phase to each block. Return None unless the signal is strong and stationary."""
    blocks = cells.coherence.shape[1]
    if len(cells.number) < max(blocks, MANY_BLOCKS) or cells.sweep > _SWEEPING or cells.coherence.min() <= _CLEAR:
        return None
    track = free_phases(cells.cross, centroid)
    return None if largest(track.coupling) > 1 + _MOVING else track


def _in_all_blocks(values: Floats, cells: Cells) -> Floats:
    """Expand per-block values to cover all blocks, inserting zeros for the blocks that lack the signal."""
    if values.shape == cells.coherence.shape:
        return values
    filled = np.zeros(cells.coherence.shape)
    filled[:, cells.number] = values
    return filled
