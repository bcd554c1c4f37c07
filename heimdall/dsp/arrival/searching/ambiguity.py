"""Detect a common signal, with its rough lags and frequency offsets, in the cross-ambiguity function.

    A_r(τ, δ) = Σ x_r(t)·conj(x_ref(t - τ))·e^{-j2πδt}

Every bin of each recording's spectrum is first set to magnitude 1, so that a carrier, a spur or a local interferer
counts only by its width. The sum is taken over short segments, in which the greatest offset turns by less than half a
cycle, and a DFT over the segments gives all offsets.

See "Detection" in docs/methods.md for the score of a peak and its threshold.
"""

import math
from dataclasses import dataclass, replace
from typing import Final

import numpy as np
import numpy.typing as npt
import scipy.fft

from heimdall.dsp.arrival.bins import TINY, Floats, bins_within, take_bins, tapered, tukey
from heimdall.dsp.arrival.recordings import Samples
from heimdall.dsp.arrival.spec import Band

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
        numbers, inside = bins_within(bands, n_samples, rate_hz)
        windowed = tapered(iq, tukey(n_samples, _TAPER))
        rounding = _ROUNDING * np.sqrt(n_samples * np.vecdot(windowed, windowed).real)[:, None]
        spectra = take_bins(scipy.fft.fft(windowed, overwrite_x=True), numbers)
        magnitude = np.abs(spectra)
        kept = inside * (magnitude > np.maximum(rounding, _LEAKAGE * magnitude.max(axis=-1, keepdims=True)))
        spectra *= kept / (magnitude + np.float32(TINY))
        duration_s = n_samples / rate_hz
        segments = max(math.ceil(max_offset_hz * duration_s / _CYCLES), _MIN_SEGMENTS) if max_offset_hz else 1
        size = scipy.fft.next_fast_len(max(len(numbers), min(segments, n_samples)))
        self._baseband = scipy.fft.ifft(spectra, size, norm="ortho", overwrite_x=True)
        self._rate_hz = size / duration_s
        self._filled = kept.sum(axis=-1, dtype=np.float64) / size
        self._reach = min(math.ceil(max_lag_s * self._rate_hz) + 1, size // 2)
        self._segment = max(size // segments, 1)
        self._n_fft = scipy.fft.next_fast_len(self._segment + 2 * self._reach)
        segments = max(1, min(size // self._segment, max_cells // (count * self._n_fft)))
        self.cells = count * segments * self._n_fft
        self._times = (size - segments * self._segment) // 2 + np.arange(segments * self._segment)
        used = self._baseband[:, self._times[0] : self._times[-1] + 1]
        self._power = np.square(np.abs(used))
        self._spectra = scipy.fft.fft(used.reshape(count, segments, self._segment), self._n_fft)

    def detect(self, reference: int, false_alarm: float) -> Detection:
        """Compare all recordings with one; noise counts as heard with at most this probability per receiver."""
        surface = self._surface(reference)
        count, turns, lags = surface.shape
        rows, profile = np.arange(count), surface.max(axis=1)
        column = profile.argmax(axis=-1)
        turn = surface[rows, :, column].argmax(axis=-1)
        peak = profile[rows, column].astype(np.float64)
        near = np.array([[-1], [1]])
        lag = self._reach - (column + vertex(peak, surface[rows, turn, (column + near) % lags])) / 2
        cycles = (turn + vertex(peak, surface[rows, (turn + near) % turns, column])) / turns
        offset_hz = (cycles - np.rint(cycles)) * self._rate_hz / self._segment

        # The variance of A by chance is the sum of both powers' product, also if the noise comes in clicks.
        delayed = self._times - np.rint(lag).astype(np.intp)[:, None]
        other = np.square(np.abs(self._baseband[reference])).take(delayed, mode="wrap")
        square = np.square(peak / self._n_fft)
        score = square * np.maximum(self._filled, self._filled[reference]) / (np.vecdot(self._power, other) + TINY)
        coherence = np.sqrt(square / (self._power.sum(axis=-1) * other.sum(axis=-1) + TINY))
        cells = turns * lags
        heard = score > math.log(cells / false_alarm)
        heard[reference] = False
        heard[reference] = heard.any()
        lag[reference] = offset_hz[reference] = 0.0

        # The difference of two peaks has the sigma peak/√score.
        within_noise = 1 - _RIVAL_SIGMAS / np.sqrt(score + TINY)
        above_noise = np.sqrt(math.log(cells / _FAINT_BY_CHANCE) / (score + TINY))
        least = np.minimum(np.maximum(within_noise, above_noise), _RIVAL)[:, None]
        scale = 1 / (peak[:, None] + TINY)
        steps2 = _rival_variance(profile * scale, surface[rows, turn] * scale, column, least)
        ambiguity_s2 = steps2 * heard / (2 * self._rate_hz) ** 2
        ambiguity_s2[reference] = 0.0
        bins = round(len(self._times) * self._filled[reference])
        return Detection(reference, lag / self._rate_hz, offset_hz, ambiguity_s2, coherence, heard, bins)

    def _surface(self, reference: int) -> npt.NDArray[np.float32]:
        """|A| times the length of a segment's DFT (R, offsets, lags), at twice the resolution in both."""
        times = self._times[:: self._segment, None] + np.arange(-self._reach, self._n_fft - self._reach)
        other = scipy.fft.fft(self._baseband[reference].take(times, mode="wrap"), overwrite_x=True)
        by_lag = scipy.fft.fft(self._spectra * other.conj(), 2 * self._n_fft)[:, :, : 4 * self._reach + 1]
        if len(times) > 1:
            by_lag = scipy.fft.fft(by_lag, scipy.fft.next_fast_len(2 * len(times)), axis=1)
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
