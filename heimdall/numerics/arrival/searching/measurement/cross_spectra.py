"""Cross-spectra of recordings whose rough lags and frequency offsets are known.

The recordings are aligned and cut into blocks. `phase_track` follows their phases, so that oscillators may wander and
signals may fade. The cross-spectra are then summed over the blocks and over a few groups of neighbouring bins.
See "Delay and its sigma" in docs/methods.md.
"""

import math
from collections.abc import Sequence
from functools import partial
from itertools import compress
from typing import Final, NamedTuple

import numpy as np
import numpy.typing as npt

from heimdall.numerics.arrival.bins import Floats, bins_within, largest
from heimdall.numerics.arrival.recordings import AlignedRecordings, Samples, Span
from heimdall.numerics.arrival.searching.detection.ambiguity import Detection
from heimdall.numerics.arrival.searching.measurement.blocks import MANY_BLOCKS, Blocks, mixing_windows
from heimdall.numerics.arrival.searching.measurement.cells import (
    Cells,
    Coherences,
    Mask,
    Reals,
    cell_centroids,
    normalise_groups,
    pair_coherences,
    weighted_cells,
)
from heimdall.numerics.arrival.searching.measurement.phase_track import PhaseTrack, free_phases, track_phases
from heimdall.numerics.arrival.searching.measurement.steadiness import Steadiness, steadiness
from heimdall.numerics.arrival.spec import Band
from heimdall.numerics.arrival.stacks import in_stacks, stacked, unstacked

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


class Layout(NamedTuple):
    """Where a signal's blocks and bins lie, and the rough lags and offsets to remove. The reference comes first.

    Attributes:
        start: the sample at which the reference's first block begins.
        starts: each receiver's row in the recordings, and the sample at which its first block begins.
        windows: the window of each receiver, which also removes its frequency offset.
        inside: 1 for each of the `bins` that is within the bands, else 0.
    """

    recordings: AlignedRecordings
    blocks: Blocks
    start: int
    starts: list[tuple[int, int]]
    windows: Samples
    bins: range
    inside: Reals
    lag_s: Floats
    offset_hz: Floats

    @classmethod
    def of(
        cls, recordings: AlignedRecordings, span: Span, bands: tuple[Band, ...], found: Detection, rows: list[int]
    ) -> Layout | None:
        """Lay out the signal of the receivers `rows`. Return None if they have too few samples in common."""
        rate_hz, width_hz = recordings.rate_hz, bands[-1][1] - bands[0][0]
        lag_s, offset_hz = found.lag_s.take(rows), found.offset_hz.take(rows)
        shifts = [round(each * rate_hz) for each in lag_s.tolist()]
        start = max(span[0], -min(shifts))
        length = min(span[1], recordings.length - max(shifts)) - start
        if length * width_hz / rate_hz < _MIN_BINS:
            return None
        blocks = Blocks.of(length, width_hz / rate_hz, min(found.coherence.take(rows).tolist()) ** 2, found.bins)
        first_bin, inside = bins_within(bands, blocks.size, rate_hz, multiple=blocks.groups)
        # Whole samples of a lag are removed by where the blocks start, the fraction in their spectra.
        starts = [(row, start + shift) for row, shift in zip(rows, shifts, strict=True)]
        bins = range(first_bin, first_bin + len(inside))
        windows = mixing_windows(blocks.window, offset_hz / -rate_hz)
        return cls(recordings, blocks, start, starts, windows, bins, inside, lag_s, offset_hz)

    @property
    def shape(self) -> tuple[int, int, int, int]:
        """The shape of the block spectra."""
        return len(self.starts), self.blocks.count, self.blocks.groups, len(self.bins) // self.blocks.groups

    def alignment(self) -> _Alignment:
        """Return what the block spectra need to be aligned."""
        lag = self.lag_s * self.recordings.rate_hz
        return _Alignment(
            inside=self.inside,
            first_bin=np.array([self.bins.start], np.float64),
            independent=np.array([self.blocks.independent]),
            turns_per_bin=(lag - np.rint(lag)) / self.blocks.size,
            turns_per_hop=self.offset_hz * (self.blocks.hop / -self.recordings.rate_hz),
        )

    def spectra(self) -> Samples:
        """Return the block spectra."""
        return self.blocks.transform(self.recordings, self.starts, self.windows, self.bins)

    def timed_spectra(self) -> Samples:
        """Return the reference's block spectra, with a window that is weighted by the time in hops."""
        blocks = self.blocks
        hops = (np.arange(blocks.size, dtype=np.float32) - blocks.size / 2) / blocks.hop
        timed: Samples = blocks.transform(self.recordings, self.starts[:1], self.windows[:1] * hops, self.bins)[0]
        return timed


class _Alignment(NamedTuple):
    """The arguments of `normalise_groups` and `weighted_cells` for one signal, as arrays that can be stacked."""

    inside: Reals
    first_bin: Floats
    independent: Floats
    turns_per_bin: Floats
    turns_per_hop: Floats


def cross_spectra(layouts: Sequence[Layout]) -> list[CrossSpectra]:
    """Compute the cross-spectra of several signals."""
    return in_stacks(_cross_spectra, layouts, shape=lambda each: each.shape, size=lambda each: math.prod(each.shape))


def _cross_spectra(layouts: Sequence[Layout]) -> list[CrossSpectra]:
    alignment = stacked([layout.alignment() for layout in layouts])
    each_spectra = [layout.spectra() for layout in layouts]
    spectra = np.array(each_spectra) if len(layouts) > 1 else each_spectra[0][None]  # A lone signal is not copied.
    groups = normalise_groups(spectra, alignment.inside, alignment.first_bin, alignment.turns_per_bin)
    values = groups.effective_bins * alignment.independent
    cells = weighted_cells(spectra, values, alignment.turns_per_hop)

    tracks = _short_fits(cells, groups.centroid)
    full_fits = partial(_full_fits, layouts, spectra[:, 0], groups.factors[:, 0], cells)
    others = [signal for signal in range(len(layouts)) if signal not in tracks]
    fitted = in_stacks(full_fits, others, shape=lambda signal: cells.present[signal].tobytes())
    tracks.update(zip(others, fitted, strict=True))
    in_order = [tracks[signal] for signal in range(len(layouts))]
    track = stacked(in_order)
    steady = steadiness(track.score, track.information, cells.coherence, cells.loud)
    pairs = pair_coherences(spectra, track.rotation * cells.block_factor[..., None], groups.power)
    measured = zip(
        in_order, unstacked(steady), unstacked(pairs), values * cells.mean_weight, groups.centroid, strict=True
    )
    return [_in_units(layout, *own) for layout, own in zip(layouts, measured, strict=True)]


def _short_fits(cells: Cells, centroid: Floats) -> dict[int, PhaseTrack]:
    """Fit an independent phase to each block, for those signals that are strong and stationary."""
    if cells.present.shape[1] < MANY_BLOCKS:
        return {}
    is_clear = cells.present.all(axis=-1) & (cells.sweep <= _SWEEPING) & (cells.coherence.min(axis=(1, 2)) > _CLEAR)
    if not is_clear.any():
        return {}
    tracks = free_phases(cells.cross, centroid)
    are_usable = is_clear & (tracks.coupling.max(axis=-1) <= 1 + _MOVING)
    return dict(compress(enumerate(unstacked(tracks)), are_usable))


def _full_fits(
    layouts: Sequence[Layout], reference: Samples, factors: Samples, cells: Cells, signals: Sequence[int]
) -> list[PhaseTrack]:
    """Track the phases from block to block, for some signals that are present in the same blocks.

    Args:
        reference, factors: the spectra of each signal's reference, and their scale factors.
    """
    present = cells.present[signals[0]]
    number = present.nonzero()[0]
    timed = np.array([layouts[signal].timed_spectra() * factors[signal] for signal in signals])
    frequency, time = cell_centroids(reference.take(signals, axis=0), timed).take(number, axis=2)
    cross, floor = cells.cross.take(signals, axis=0).take(number, axis=2), cells.floor.take(signals, axis=0)
    track = track_phases(cross, floor, frequency, time, number)
    return unstacked(
        track._replace(
            rotation=_in_all_blocks(track.rotation, present),
            score=_in_all_blocks(track.score, present),
            information=_in_all_blocks(track.information, present),
        )
    )


def _in_all_blocks[Number: np.inexact](values: npt.NDArray[Number], present: Mask) -> npt.NDArray[Number]:
    """Expand per-block values to cover all blocks, inserting zeros for the blocks that lack the signal."""
    if values.shape[2] == len(present):
        return values
    filled = np.zeros((*values.shape[:2], len(present), *values.shape[3:]), values.dtype)
    filled[:, :, present] = values
    return filled


def _in_units(  # noqa: PLR0913, PLR0917
    layout: Layout, track: PhaseTrack, steady: Steadiness, pairs: Coherences, values: Floats, centroid: Floats
) -> CrossSpectra:
    """Convert one signal's results to hertz, seconds and samples."""
    blocks, rate_hz, first_bin = layout.blocks, layout.recordings.rate_hz, layout.bins.start
    bin_hz = rate_hz / blocks.size
    band_hz = len(layout.bins) * bin_hz
    lag_unit_s, offset_unit_hz = 1 / (math.tau * band_hz), rate_hz / (math.tau * blocks.hop)
    changed, first_middle = layout.start + int(steady.change) * blocks.hop, layout.start + blocks.size / 2
    time_s = np.arange(first_middle, first_middle + blocks.count * blocks.hop, blocks.hop) / rate_hz
    return CrossSpectra(
        coherence=pairs.coherence,
        log_amplitude=pairs.log_amplitude,
        values=values,
        frequency_hz=first_bin * bin_hz + band_hz / 2 + centroid * band_hz,
        low_hz=(first_bin - 0.5) * bin_hz,
        group_hz=band_hz / blocks.groups,
        lag_s=layout.lag_s + track.lag * lag_unit_s,
        offset_hz=layout.offset_hz + track.offset * offset_unit_hz,
        coupling=track.coupling,
        scatter_s2=track.variance * steady.scatter * lag_unit_s**2,
        drift_s2=steady.drift * lag_unit_s**2,
        moved=max(largest(track.lag) / blocks.groups, largest(track.offset)) / math.tau,
        change=(changed - blocks.hop, changed + blocks.size) if steady.change else None,
        blocks=BlockLags(time_s, track.information / lag_unit_s**2, track.score / lag_unit_s),
    )
