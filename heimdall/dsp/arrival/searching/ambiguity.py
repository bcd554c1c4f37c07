"""Detect a common signal, with its rough lags and frequency offsets, in the cross-ambiguity function.

    A_r(τ, δ) = Σ x_r(t)·conj(x_ref(t - τ))·e^{-j2πδt}

Every bin of each recording's spectrum is first set to magnitude 1, so that a carrier, a spur or a local interferer
counts only by its width. The sum is taken over short segments, in which the greatest offset turns by less than half a
cycle, and a DFT over the segments gives all offsets.

See "Detection" in docs/methods.md for the score of a peak and its threshold.
"""

import math
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

import numpy as np
import numpy.typing as npt
import scipy.fft

from heimdall.dsp.arrival.bins import TINY, Floats, bins_within, take_bins, tapered, tukey
from heimdall.dsp.arrival.recordings import Samples
from heimdall.dsp.arrival.spec import Band
from heimdall.dsp.kernels import kernel

_TAPER: Final = 0.5
"""Share of a piece in its tapers. Chosen so that a line leaks little and most samples count fully."""
_ROUNDING: Final = 3e-7
"""Bins this far below the greatest possible hold rounding errors, which are equal for equal recordings."""
_LEAKAGE: Final = 5e-5
"""Bins this far below a line may hold its leakage, which has the shape of the window at every receiver."""
_CYCLES: Final = 0.4
"""Rotation by the greatest offset in one segment. It aliases at 0.5, and its peak loses 1 - sinc(0.4) = 24 %."""
_MIN_SEGMENTS: Final = 4
"""With fewer, the DFT over the segments would be too coarse to interpolate an offset."""
_MAIN_LOBE: Final = 0.5
"""Height relative to a peak down to which the lags around it belong to it."""
_RIVAL: Final = 0.7
"""Height relative to the peak from which another lag may be right. The grid and the segments may cost it 30 %."""
_RIVAL_SIGMAS: Final = 3
"""A lower peak is a rival too if noise of this many sigmas would close the gap,"""
_FAINT_BY_CHANCE: Final = 0.3
"""but not if noise alone would make more than this many such peaks,"""
_FAINT_RIVALS: Final = 3
"""and only at so many lags, as a weak signal that repeats has them."""


@dataclass(frozen=True, eq=False, slots=True)
class Detection:
    """The highest peak of each receiver's ambiguity function with a reference; arrays are (R,).

    Attributes:
        lag_s: positive = heard later than by the reference.
        ambiguity_s2: variance of the lag because other peaks are nearly as high.
        coherence: of the whitened recordings, 0 to 1.
        heard: whether chance cannot explain the peak. The reference hears if another receiver does.
        bins: number of independent values behind a peak.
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
        """Number of receivers that hear the signal."""
        return int(np.count_nonzero(self.heard))

    @property
    def clear(self) -> int:
        """Number of receivers that hear the signal at only one lag."""
        return int(np.count_nonzero(self.heard & (self.ambiguity_s2 == 0)))

    def with_rows(self, rows: list[int], other: "Detection") -> "Detection":
        """Replace some receivers' figures by those of another detection, which has the reference first, then these."""
        changed = {
            name: getattr(self, name).copy() for name in ("lag_s", "offset_hz", "ambiguity_s2", "coherence", "heard")
        }
        for name, values in changed.items():
            values[rows] = getattr(other, name)[1:]
        return replace(self, bins=other.bins, **changed)

    def moved(self, rows: list[int], lag_s: Floats, offset_hz: Floats) -> "Detection":
        """The same with better lags and offsets of some receivers."""
        lags_s, offsets_hz = self.lag_s.copy(), self.offset_hz.copy()
        lags_s[rows], offsets_hz[rows] = lag_s, offset_hz
        return replace(self, lag_s=lags_s, offset_hz=offsets_hz)


class Ambiguity:
    """Prepares a piece of the recordings for comparison with any of them.

    Args:
        iq: complex64 (R, N).
        bands: what lies outside is ignored.
        max_offset_hz: greatest frequency offset to search.
        max_cells: limit of `cells`, beyond which only the middle of the piece is used.

    Attributes:
        cells: points of all segments' DFTs, to which the time of a test is proportional.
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
        self._baseband, self._filled = whitened_baseband(iq, tukey(n_samples, _TAPER), first_bin, inside, size)
        self._rate_hz = size / duration_s
        self._reach = min(math.ceil(max_lag_s * self._rate_hz) + 1, size // 2)
        self._segment = max(size // segments, 1)
        self._n_fft = scipy.fft.next_fast_len(self._segment + 2 * self._reach)
        self._segments = max(1, min(size // self._segment, max_cells // (count * self._n_fft)))
        self.cells = count * self._segments * self._n_fft

    def detect(self, reference: int, false_alarm: float) -> Detection:
        """Compare all recordings with one; noise counts as heard with at most this probability per receiver."""
        offsets = scipy.fft.next_fast_len(2 * self._segments) if self._segments > 1 else 1
        peaks = ambiguity_peaks(
            self._baseband, self._filled, reference, self._reach, self._segment, self._segments, self._n_fft, offsets
        )
        heard = peaks.score > math.log(offsets * (4 * self._reach + 1) / false_alarm)
        heard[reference] = False
        ambiguity_s2 = np.where(heard, peaks.lag_variance / self._rate_hz**2, 0.0)
        heard[reference] = np.count_nonzero(heard) > 0
        lag_s, offset_hz = peaks.lag / self._rate_hz, peaks.cycles * (self._rate_hz / self._segment)
        lag_s[reference] = offset_hz[reference] = 0.0
        bins = round(self._segments * self._segment * float(self._filled[reference]))
        return Detection(reference, lag_s, offset_hz, ambiguity_s2, peaks.coherence, heard, bins)


class Baseband(NamedTuple):
    """A band of R recordings at a lower sample rate, and the share of its bins that each has kept (R,)."""

    samples: Samples
    filled: Floats


@kernel
def whitened_baseband(
    iq: Samples, window: npt.NDArray[np.float32], first_bin: int, inside: npt.NDArray[np.float32], size: int
) -> Baseband:
    """Cut a band out of recordings (R, N), set its bins to magnitude 1, and transform it back into `size` samples.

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
    """The highest peak of each receiver's ambiguity function; arrays are (R,).

    Attributes:
        lag: its lag, in samples.
        cycles: its frequency offset, in cycles per segment.
        score: its squared height over what chance gives on average.
        coherence: its height over the greatest that is possible.
        lag_variance: the variance of the lag because other peaks are nearly as high.
    """

    lag: Floats
    cycles: Floats
    score: Floats
    coherence: Floats
    lag_variance: Floats


@kernel
def ambiguity_peaks(  # noqa: PLR0913, PLR0917
    baseband: Samples, filled: Floats, reference: int, reach: int, segment: int, segments: int, n_fft: int, offsets: int
) -> Peaks:
    """Search the middle of a `Baseband` for each receiver's lag and frequency offset against the reference.

    Args:
        reach: the greatest lag, in samples.
        segment: the length of a segment.
        segments: the number of segments.
        n_fft: the length of a segment's DFT, at least `segment + 2 * reach`.
        offsets: the length of the DFT over the segments.
    """
    count, size = baseband.shape
    start = (size - segments * segment) // 2
    times, used = start + np.arange(segments * segment), baseband[:, start : start + segments * segment]
    extended = baseband[reference].take(times[::segment, None] + np.arange(-reach, n_fft - reach), mode="wrap")
    rows, lags = np.arange(count), 4 * reach + 1
    surface = _surface(used.reshape(count, segments, segment), extended, offsets, lags)

    profile = surface.max(axis=1)
    column = profile.argmax(axis=-1)
    turn = surface[rows, :, column].argmax(axis=-1)
    peak = profile[rows, column].astype(np.float64)
    near = np.array([[-1], [1]])
    lag = reach - (column + vertex(peak, surface[rows, turn, (column + near) % lags])) / 2
    cycles = (turn + vertex(peak, surface[rows, (turn + near) % offsets, column])) / offsets

    # The variance of A by chance is the sum of both powers' product, also if the noise comes in clicks.
    power, square = np.square(np.abs(used)), np.square(peak / n_fft)
    other = np.square(np.abs(baseband[reference])).take(times - np.rint(lag).astype(np.intp)[:, None], mode="wrap")
    score = square * np.maximum(filled, filled[reference]) / (np.vecdot(power, other) + TINY)
    coherence = np.sqrt(square / (power.sum(axis=-1) * other.sum(axis=-1) + TINY))

    # The difference of two peaks has the sigma peak/√score.
    within_noise = 1 - _RIVAL_SIGMAS / np.sqrt(score + TINY)
    above_noise = np.sqrt(math.log(offsets * lags / _FAINT_BY_CHANCE) / (score + TINY))
    least = np.minimum(np.maximum(within_noise, above_noise), _RIVAL)[:, None]
    scale = 1 / (peak[:, None] + TINY)
    in_half_lags = _rival_variance(profile * scale, surface[rows, turn] * scale, column, least)
    return Peaks(lag, cycles - np.rint(cycles), score, coherence, in_half_lags / 4)


def _surface(segments: Samples, reference: Samples, offsets: int, lags: int) -> npt.NDArray[np.float32]:
    """|A|·n_fft at every half lag (R, offsets, lags), from segments (R, S, length) and the reference's (S, n_fft)."""
    n_fft = reference.shape[-1]
    products = scipy.fft.fft(segments, n_fft)
    products *= scipy.fft.fft(reference, overwrite_x=True).conj()
    by_lag = scipy.fft.fft(products, 2 * n_fft)[:, :, :lags]
    if offsets > 1:
        by_lag = scipy.fft.fft(by_lag, offsets, axis=1)
    magnitude: npt.NDArray[np.float32] = np.abs(by_lag)
    return magnitude


def _rival_variance(profile: Floats, own: Floats, column: npt.NDArray[np.intp], least: Floats) -> Floats:
    """Mean squared distance (R,) from each peak to the lags that may be right, in steps; 0 if it has no rival.

    Args:
        profile: greatest height of each lag at any offset, relative to the peak (R, L).
        own: its height at the offset of the peak (R, L).
        column: the lag of the peak (R,).
        least: least height of a rival (R, 1).
    """
    lobe = own > _MAIN_LOBE
    dips = (~lobe).cumsum(axis=-1)
    rivals = (profile > least) & ~(lobe & (dips == dips[np.arange(len(dips)), column, None]))
    if not rivals.any():
        return np.zeros(len(profile))
    count = rivals.sum(axis=-1)
    real = (count >= _FAINT_RIVALS) | ((profile * rivals).max(axis=-1) > _RIVAL)
    squares = np.square(np.arange(profile.shape[-1]) - column[:, None])
    found: Floats = real * (squares * rivals).sum(axis=-1) / (count + 1)
    return found


def vertex(peak: Floats, neighbours: npt.NDArray[np.float32]) -> Floats:
    """Distance of a parabola's vertex from the highest of three values, in steps."""
    before, after = neighbours
    found: Floats = (after - before) / np.maximum(2 * (2 * peak - before - after), TINY)
    return found
