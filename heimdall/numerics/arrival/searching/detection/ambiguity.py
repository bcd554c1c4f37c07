"""Detect a common signal, with its rough lags and frequency offsets, in the cross-ambiguity function.

For the recording x_r of receiver r and the reference recording x_ref, at the lag τ and the frequency offset δ:

    A_r(τ, δ) = Σ x_r(t)·conj(x_ref(t - τ))·e^{-j2πδt}

Each recording is first whitened by setting every bin of its spectrum to magnitude 1. The influence of a carrier, a spur
or a local interferer then depends on its bandwidth, but not on its power.

The recordings are correlated in segments so short that the largest offset advances the phase by less than half a cycle.
A DFT across the segments then evaluates all offsets at once.

See "Detection" in docs/methods.md for the score of a peak and its threshold.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

import numpy as np
import numpy.typing as npt
import scipy.fft

from heimdall.numerics.arrival.bins import TINY, Floats, bins_within, take_bins, tapered, tukey
from heimdall.numerics.arrival.recordings import Samples
from heimdall.numerics.arrival.spec import Band
from heimdall.numerics.arrival.stacks import in_stacks, stacked, unstacked
from heimdall.numerics.signal.spectra import partial_dft
from heimdall.numerics.signal.spectrogram.stft import frames_of

_TAPER: Final = 0.5
"""Tapered fraction of the Tukey window. It limits leakage from tones while giving most samples full weight."""
_ROUNDING: Final = 3e-7
"""Threshold below which a DFT bin is ignored as rounding error, relative to the largest possible magnitude.

Identical recordings have identical rounding errors, which would correlate.
"""
_LEAKAGE: Final = 5e-5
"""Magnitude, relative to the strongest bin, below which a bin is ignored as possible spectral leakage.

Leakage has the same shape at every receiver, so it would correlate.
"""
_CYCLES: Final = 0.4
"""Phase advance per time segment at the maximum frequency offset, in cycles. This sets the segment length.

Aliasing would start at 0.5 cycles. At 0.4 cycles, the correlation peak is lowered by 1 - sinc(0.4) = 24 %.
"""
_MIN_SEGMENTS: Final = 4
"""Minimum number of time segments into which a recording is cut for the frequency-offset search.

The offset is interpolated from a DFT across the segments, which would be too coarse with fewer.
"""
_MAIN_LOBE: Final = 0.5
"""Height, relative to a correlation peak, that defines the extent of its main lobe."""
_RIVAL: Final = 0.7
"""Height, relative to the main peak, above which a secondary correlation peak may be the true one.

The true peak can appear 30 % too low, because the search uses a coarse grid and correlates in time segments.
"""
_RIVAL_SIGMAS: Final = 3
"""Height difference, in noise sigmas, within which a secondary correlation peak competes with the main peak."""
_FAINT_BY_CHANCE: Final = 0.3
"""False-alarm rate that sets the detection threshold for weak secondary correlation peaks.

On average, noise alone exceeds the threshold this many times in one search over all lags and frequency offsets.
"""
_FAINT_RIVALS: Final = 3
"""Minimum number of lags with a weak secondary correlation peak for a delay to count as ambiguous.

Noise may cause one or two such peaks, whereas a weak periodic signal causes many.
"""


@dataclass(frozen=True, eq=False, slots=True)
class Detection:
    """The highest peak of each receiver's cross-ambiguity function with a reference receiver.

    Attributes:
        lag_s: each receiver's delay, which is positive if the signal arrives later than at the reference.
        ambiguity_s2: variance of each lag due to secondary peaks that are nearly as high.
        coherence: coherence of each whitened recording with the reference, from 0 to 1.
        heard: whether each receiver detects the signal. The reference does if any other receiver does.
        bins: number of independent values that were correlated.
    """

    reference: int
    lag_s: Floats
    offset_hz: Floats
    ambiguity_s2: Floats
    coherence: Floats
    heard: npt.NDArray[np.bool_]
    bins: int

    @property
    def count(self) -> int:
        """The number of receivers that detect the signal."""
        return int(np.count_nonzero(self.heard))

    @property
    def clear(self) -> int:
        """The number of receivers that detect the signal with an unambiguous lag."""
        return int(np.count_nonzero(self.heard & (self.ambiguity_s2 == 0)))

    def with_rows(self, rows: list[int], other: Detection) -> Detection:
        """Return a copy in which the receivers `rows` take their results from another detection.

        `other` must hold the reference first, followed by those receivers.
        """
        changed = {
            name: getattr(self, name).copy() for name in ("lag_s", "offset_hz", "ambiguity_s2", "coherence", "heard")
        }
        for name, values in changed.items():
            values[rows] = getattr(other, name)[1:]
        return replace(self, bins=other.bins, **changed)

    def moved(self, rows: list[int], lag_s: Floats, offset_hz: Floats) -> Detection:
        """Return a copy with new lags and frequency offsets for the receivers `rows`."""
        lags_s, offsets_hz = self.lag_s.copy(), self.offset_hz.copy()
        lags_s[rows], offsets_hz[rows] = lag_s, offset_hz
        return replace(self, lag_s=lags_s, offset_hz=offsets_hz)


class Grid(NamedTuple):
    """The lags and frequency offsets at which a cross-ambiguity function is computed.

    Attributes:
        reach: the greatest lag, in samples.
        segment: the length of a segment.
        segments: the number of segments.
        n_fft: the length of a segment's DFT, at least `segment + 2 * reach`.
    """

    reach: int
    segment: int
    segments: int
    n_fft: int

    @property
    def lags(self) -> int:
        """The number of lags, which are half a sample apart."""
        return 4 * self.reach + 1

    @property
    def offsets(self) -> int:
        """The number of frequency offsets, which is the length of the DFT over the segments."""
        return scipy.fft.next_fast_len(2 * self.segments) if self.segments > 1 else 1


class Ambiguity:
    """A section of the recordings, prepared for cross-ambiguity functions with any receiver as the reference.

    Args:
        iq: samples of shape (receivers, samples).
        bands: the frequency bands to use.
        max_offset_hz: largest frequency offset to search.
        max_cells: upper limit for `cells`. If it would be exceeded, only the middle of the section is used.

    Attributes:
        rate_hz: the sample rate of `baseband`.
        cells: total number of DFT points, to which the run time of `detect` is proportional.
    """

    def __init__(  # noqa: PLR0913, PLR0917
        self,
        iq: Samples,
        rate_hz: float,
        bands: tuple[Band, ...],
        max_lag_s: float,
        max_offset_hz: float,
        max_cells: int,
    ) -> None:
        count, n_samples = iq.shape
        first_bin, inside = bins_within(bands, n_samples, rate_hz)
        duration_s = n_samples / rate_hz
        segments = max(math.ceil(max_offset_hz * duration_s / _CYCLES), _MIN_SEGMENTS) if max_offset_hz else 1
        size = scipy.fft.next_fast_len(max(len(inside), min(segments, n_samples)))
        self.baseband = whitened_baseband(iq, tukey(n_samples, _TAPER), first_bin, inside, size)
        self.rate_hz = size / duration_s
        reach = min(math.ceil(max_lag_s * self.rate_hz) + 1, size // 2)
        segment = max(size // segments, 1)
        n_fft = scipy.fft.next_fast_len(segment + 2 * reach)
        self.grid = Grid(reach, segment, max(1, min(size // segment, max_cells // (count * n_fft))), n_fft)
        self.cells = count * self.grid.segments * n_fft


class Correlation(NamedTuple):
    """A correlation of every recording with the reference, to be tested with a false-alarm probability per receiver."""

    ambiguity: Ambiguity
    reference: int
    false_alarm: float


def detect(correlations: Sequence[Correlation]) -> list[Detection]:
    """Compute and test the correlations of several signals."""
    return in_stacks(
        _detect,
        correlations,
        shape=lambda each: (each.ambiguity.baseband.samples.shape, each.ambiguity.grid),
        size=lambda each: each.ambiguity.cells,
    )


def _detect(correlations: Sequence[Correlation]) -> list[Detection]:
    baseband = stacked([each.ambiguity.baseband for each in correlations])
    references = np.array([each.reference for each in correlations])
    peaks = ambiguity_peaks(baseband, references, correlations[0].ambiguity.grid)
    return list(map(_tested, correlations, unstacked(peaks), strict=True))


def _tested(correlation: Correlation, peaks: Peaks) -> Detection:
    ambiguity, reference, false_alarm = correlation
    grid, rate_hz = ambiguity.grid, ambiguity.rate_hz
    heard = peaks.score > math.log(grid.offsets * grid.lags / false_alarm)
    heard[reference] = False
    ambiguity_s2 = np.where(heard, peaks.lag_variance / rate_hz**2, 0.0)
    heard[reference] = np.count_nonzero(heard) > 0
    lag_s, offset_hz = peaks.lag / rate_hz, peaks.cycles * (rate_hz / grid.segment)
    lag_s[reference] = offset_hz[reference] = 0.0
    bins = round(grid.segments * grid.segment * float(ambiguity.baseband.filled[reference]))
    return Detection(reference, lag_s, offset_hz, ambiguity_s2, peaks.coherence, heard, bins)


class Baseband(NamedTuple):
    """Recordings that have been reduced to one frequency band, whitened and decimated.

    `filled` holds the fraction of each recording's frequency bins that are non-zero.
    """

    samples: Samples
    filled: Floats


def whitened_baseband(
    iq: Samples, window: npt.NDArray[np.float32], first_bin: int, inside: npt.NDArray[np.float32], size: int
) -> Baseband:
    """Extract a band from each recording, whiten it, and transform it back into `size` samples.

    `first_bin` and `inside` describe the band, as `bins_within` returns them.
    """
    windowed = tapered(iq, window)
    rounding = _ROUNDING * np.sqrt(len(window) * np.vecdot(windowed, windowed).real)[:, None]
    spectra = take_bins(scipy.fft.fft(windowed, overwrite_x=True), first_bin, len(inside))
    magnitude = np.abs(spectra)
    kept = inside * (magnitude > np.maximum(rounding, _LEAKAGE * magnitude.max(axis=-1, keepdims=True)))
    spectra *= kept / (magnitude + np.float32(TINY))
    samples = scipy.fft.ifft(spectra, size, norm="ortho", overwrite_x=True)
    return Baseband(samples, kept.sum(axis=-1, dtype=np.float64) / size)


class Peaks(NamedTuple):
    """The highest peak of each receiver's cross-ambiguity function. Arrays have one element per receiver.

    Attributes:
        lag: the peak's lag, in samples.
        cycles: the peak's frequency offset, in cycles per segment.
        score: the squared height, relative to its mean for noise alone.
        coherence: the height, relative to the largest possible.
        lag_variance: variance of the lag due to secondary peaks that are nearly as high.
    """

    lag: Floats
    cycles: Floats
    score: Floats
    coherence: Floats
    lag_variance: Floats


def ambiguity_peaks(baseband: Baseband, reference: npt.NDArray[np.intp], grid: Grid) -> Peaks:
    """Find each receiver's lag and frequency offset relative to the reference, using the central samples.

    All arrays have a first axis for the signals.
    """
    (samples, filled), (reach, segment, segments, n_fft) = baseband, grid
    (signals, count, size), lags, offsets = samples.shape, grid.lags, grid.offsets
    of_reference = np.arange(signals), reference
    start, length = (size - segments * segment) // 2, segments * segment
    used = samples[..., start : start + length]

    # The reference is extended on both sides, and wraps around. An interpolated lag may exceed the reach by a sample.
    margin = reach + 1
    times = np.arange(start - margin, start + length + n_fft - segment)
    extended = samples[of_reference].take(times, axis=-1, mode="wrap")
    frames = frames_of(extended[:, 1:], n_fft, segment)[:, :segments]
    surface = np.empty((signals, offsets, count, lags), np.float32)
    for index in range(signals):
        _surface(used[index].reshape(count, segments, segment), frames[index], out=surface[index])

    signal, rows = np.arange(signals)[:, None], np.arange(count)
    profile = surface.max(axis=1)
    column = profile.argmax(axis=-1)
    by_offset = surface[signal, :, rows, column]
    turn = by_offset.argmax(axis=-1)
    by_lag = surface[signal, turn, rows]
    peak = profile[signal, rows, column].astype(np.float64)
    near = np.array([[[-1]], [[1]]])
    lag = reach - (column + vertex(peak, by_lag[signal, rows, (column + near) % lags])) / 2
    cycles = (turn + vertex(peak, by_offset[signal, rows, (turn + near) % offsets])) / offsets

    # The variance of A by chance is the sum of both powers' product, also if the noise comes in clicks.
    power, square = np.square(np.abs(used)), np.square(peak / n_fft)
    shifted = frames_of(np.square(np.abs(extended)), length, 1)
    other = shifted[signal, margin - np.rint(lag).astype(np.intp)]
    score = square * np.maximum(filled, filled[of_reference][:, None]) / (np.vecdot(power, other) + TINY)
    coherence = np.sqrt(square / (power.sum(axis=-1) * other.sum(axis=-1) + TINY))

    # The difference of two peaks has the sigma peak/√score.
    within_noise = 1 - _RIVAL_SIGMAS / np.sqrt(score + TINY)
    above_noise = np.sqrt(math.log(offsets * lags / _FAINT_BY_CHANCE) / (score + TINY))
    least = np.minimum(np.maximum(within_noise, above_noise), _RIVAL).reshape(-1, 1)
    scale = 1 / (peak.reshape(-1, 1) + TINY)
    highest, at_own_offset = profile.reshape(-1, lags) * scale, by_lag.reshape(-1, lags) * scale
    in_half_lags = _rival_variance(highest, at_own_offset, column.ravel(), least)
    return Peaks(lag, cycles - np.rint(cycles), score, coherence, in_half_lags.reshape(signals, count) / 4)


def _surface(segments: Samples, reference: Samples, out: npt.NDArray[np.float32]) -> None:
    """Write the magnitude of the cross-ambiguity function, scaled by `n_fft`, at half-sample lags.

    `segments` has shape (receivers, segments, length), and `reference` has shape (segments, n_fft). `out` has shape
    (offsets, receivers, lags).
    """
    n_fft, (offsets, _, lags) = reference.shape[-1], out.shape
    products = partial_dft(segments.swapaxes(0, 1), n_fft, n_fft)
    products *= partial_dft(reference, n_fft, n_fft).conj()[:, None]
    by_lag = partial_dft(products, 2 * n_fft, lags)
    np.abs(scipy.fft.fft(by_lag, offsets, axis=0) if offsets > 1 else by_lag, out=out)


def _rival_variance(profile: Floats, own: Floats, column: npt.NDArray[np.intp], least: Floats) -> Floats:
    """Return each receiver's lag variance due to secondary peaks, in squared grid steps.

    This is the mean squared distance from the main peak to all plausible lags, or 0 if there is no secondary peak.

    Args:
        profile: maximum over frequency offsets at each lag, relative to the main peak. Shape (receivers, lags).
        own: relative height at each lag, taken at the main peak's frequency offset.
        column: lag index of each receiver's main peak.
        least: minimum relative height of a secondary peak. Shape (receivers, 1).
    """
    lobe = own > _MAIN_LOBE
    dips = (~lobe).cumsum(axis=-1)
    rivals = (profile > least) & ~(lobe & (dips == dips[np.arange(len(dips)), column, None]))
    if not rivals.any():
        return np.zeros(len(profile))
    count = rivals.sum(axis=-1)
    real = (count >= _FAINT_RIVALS) | ((profile * rivals).max(axis=-1) > _RIVAL)
    squares = np.square(np.arange(profile.shape[-1]) - column[:, None])
    variance: Floats = real * (squares * rivals).sum(axis=-1) / (count + 1)
    return variance


def vertex(peak: Floats, neighbours: npt.NDArray[np.floating]) -> Floats:
    """Return a peak's sub-sample offset, by fitting a parabola through the peak and its two neighbours."""
    before, after = neighbours
    shift: Floats = (after - before) / np.maximum(2 * (2 * peak - before - after), TINY)
    return shift
