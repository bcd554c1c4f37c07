"""Find candidate bands and time spans ("proposals") for a common signal in the receivers' spectrograms.

Each receiver's power is measured relative to its own noise floor. The third highest of these levels is used, which
ignores signals that reach only one or two receivers, however strongly. Power cannot tell whether the receivers have the
same signal, so `search` tests each candidate by correlation. See "Detection" in docs/methods.md.
"""

import itertools
import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache
from typing import Final, NamedTuple

import numpy as np
import numpy.typing as npt

from heimdall.numerics.arrival.bins import tukey
from heimdall.numerics.arrival.recordings import AlignedRecordings, Span
from heimdall.numerics.arrival.searching.detection.levels import (
    Levels,
    band_levels,
    common,
    common_spectrum,
    mean_spectra,
    quantile,
)
from heimdall.numerics.arrival.spec import Band
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from heimdall.numerics.signal.parallel import map_parts
from heimdall.numerics.signal.spectra import pooled_power

SHARE_OF_WORK: Final = 0.35
"""Fraction of a search's run time that the spectrograms take, used for reporting progress."""

# The spectrograms.
_N_FFT: Final = (32, 2048)
"""Minimum and maximum FFT length. Within these limits, the length gives about as many frames as bins."""
_CHANNEL_RESOLUTION_HZ: Final = 1500.0
"""Target frequency resolution, which separates narrowband channels in a wideband recording."""
_MIN_FRAMES: Final = 32
"""Minimum number of time frames that must remain when the FFT is lengthened, so that bursts stay visible."""
_MAX_ROWS: Final = 256
"""Maximum number of spectrogram rows, which limits memory to 2 MiB per receiver."""
_CHUNK_SAMPLES: Final = 1 << 19
"""Largest total number of samples (4 MiB) that is transformed in a single call."""
_CACHED_SAMPLES: Final = 3 << 15
"""Samples transformed at a time in long recordings. They take 768 KiB, which fits into the CPU cache."""
_MAX_POWER: Final = 1e22
"""Largest total power accepted. It leaves headroom for later sums in single precision."""

# Bands. A level in sigmas counts the scatter of noise; a false proposal costs only the time of its test.
_STEADY_BANDS: Final = 3
"""Maximum number of candidate bands taken from the time-averaged spectrum."""
_MEDIAN_BINS: Final = 7
"""Width of the median filter that removes tones, which are up to three bins wide."""
_BAND_SIGMAS: Final = 5
"""Minimum height of a band's peak above the noise floor, in standard deviations of the noise.

The estimated floor lies one standard deviation below the mean noise power, so the peak must be four above the mean.
"""
_MIN_BAND_LEVEL: Final = 1.2
"""Minimum ratio of a band's peak to the noise floor, which excludes ripple in a receiver's passband."""
_LINE_SIGMAS: Final = 12
"""Minimum height of a tone above the noise floor, in sigmas. It is high because single bins have heavy tails."""
_MIN_LINE_LEVEL: Final = 2.0
"""Minimum ratio of a tone's bin to the noise floor, which corresponds to an SNR of 0 dB."""
_LINE_REACH: Final = 2
"""Number of bins on each side of a tone that belong to it, covering the main lobe of the Hann window."""
_EDGE_LEVEL: Final = 2
"""Power at the edge of a signal's band, as a multiple of the noise floor. Signal and noise are equal there."""
_CLEAR_LEVEL: Final = 4
"""In-band power, as a multiple of the noise power, above which a signal counts as strong.

The signal is then 3/4 of the total power, so two such receivers have a coherence of 0.75.
"""
_DYNAMIC_RANGE: Final = 1e3
"""Largest power ratio between the peak and the edges of a signal's band (30 dB).

Further below the peak, the spectrum is shaped by the receivers' filters.
"""
_VALLEY: Final = 10.0
"""Threshold for separating two adjacent signals in a spectrum.

A dip beside a peak marks the start of another signal if the power beyond the dip rises by this factor.
"""
_CORE: Final = 0.1
"""Power, relative to a band's peak, that defines the edges of the band's strongest part (its core)."""
_CORE_NARROWER: Final = 3
"""Threshold for testing the strongest part of a band as a separate candidate signal.

The whole band must be at least this many times as wide as that part.
"""
_CARRIER_LEVEL: Final = 2
"""Minimum power ratio of a carrier to the peak of its sideband."""
_CARRIER_REACH: Final = 3
"""Divisor that sets how far from a sideband its carrier is searched for.

The search extends beyond each edge of the sideband by a third of the sideband's width.
"""
_SIDEBAND_RATIO: Final = 3
"""Largest power ratio between a signal's two sidebands, which allows for selective fading."""

# Bursts.
_BURST: Final = 2.0
"""Minimum ratio of the power during a burst to the power during pauses."""
_BURST_BINS: Final = 4
"""Number of bins averaged when searching for a burst, equal to the main lobe of the Hann window."""
_BURST_MEAN: Final = np.full(_BURST_BINS, 1 / _BURST_BINS, np.float32)
_BURST_SIGMAS: Final = 10
"""Detection threshold for a burst, in noise sigmas. Noise rarely reaches it at three receivers at once."""
_ROW_SIGMAS: Final = 7
"""Threshold for treating a signal as bursts rather than continuous, in standard deviations of the noise.

It applies to the difference in log power between the strongest and the quiet spectrogram rows. For noise alone, that
difference is about five standard deviations.
"""
_ACTIVE_LEVEL: Final = 4
"""Multiple of the noise power above which a spectrogram row (time step) always counts as containing signal.

This applies even if the row is much weaker than the strongest row.
"""
_PAUSE_COST: Final = 0.25
"""Penalty for each idle spectrogram row within a burst.

A burst is the range of rows with the highest score, where an active row scores 1 and an idle row -0.25. It therefore
extends across a pause that is up to four times as long as the activity beyond the pause.
"""
_SHORT_BURST: Final = 0.5
"""Duration below which a burst's spectrum is computed from the burst alone, as a fraction of the recording.

In the mean spectrum of the whole recording, such a burst would be at least 3 dB weaker.
"""
_STRONG: Final = 0.5
"""Fraction of a burst's peak power above which a spectrogram row (time step) counts as strong.

The section to correlate is centred among the strong rows. The peak itself is unsuitable, as it may lie at the burst's
edge.
"""
_MAX_BURSTS: Final = 32
"""Maximum number of a signal's bursts to measure in addition to its main burst.

The longest bursts are chosen. Measuring one takes as long as processing a short job.
"""
_HOP_RANGE: Final = 30.0
"""Largest power ratio between a transmitter's frequency hops. It allows for fading but excludes splatter."""
_HOP_PAUSE: Final = 0.25
"""Quantile of a channel's power over time that estimates its power while idle.

The idle power distinguishes frequency hops from continuous signals.
"""
_WIDER: Final = 1.1
"""Threshold for measuring a frequency-hopping signal again after more of its hops have been found.

The new hops must increase the total bandwidth by at least this factor.
"""


@dataclass(frozen=True, slots=True)
class Proposal:
    """A candidate signal: the frequency bands and time span in which several receivers show power.

    Attributes:
        bands: the frequency bands, in hertz from the centre frequency.
        span: the range of samples.
        strongest: the sample around which the signal is strongest.
        receivers: the indices of all receivers, by descending SNR.
        clear: whether the signal is well above the noise at every receiver.
        steady: whether the signal's power is roughly constant.
        bursts: other ranges of samples in which the bands have power.
    """

    bands: tuple[Band, ...]
    span: Span
    strongest: int
    receivers: list[int]
    clear: bool
    steady: bool
    bursts: tuple[Span, ...]

    @property
    def edges_hz(self) -> Band:
        """The lowest and the highest frequency."""
        return _edges(self.bands)

    @property
    def width_hz(self) -> float:
        """Distance from the lowest to the highest frequency."""
        return self.bands[-1][1] - self.bands[0][0]


class _Activity(NamedTuple):
    """The spectrogram rows in which a band is active.

    Attributes:
        rows: the range of rows of the longest burst.
        strongest: a row in the strongest part of that burst.
        runs: all ranges of active rows. It is empty for a continuous signal.
    """

    rows: Span
    strongest: int
    runs: Sequence[Span] = ()


class SignalSurvey:
    """Finds candidate signals in spectrograms, which have at most 256 rows however long the recordings are.

    Args:
        recordings: the recordings to analyse, with at least 32 samples each.
        max_lag_s: greatest difference of two arrivals, by which spans are widened.
        max_offset_hz: greatest difference of two receivers' frequencies, by which bands are widened.

    Raises:
        OverflowError: the power of the samples is beyond single precision.
    """

    def __init__(self, recordings: AlignedRecordings, max_lag_s: float, max_offset_hz: float) -> None:
        self._length, self._rate_hz = recordings.length, recordings.rate_hz
        self._margin, self._margin_hz = math.ceil(max_lag_s * self._rate_hz), max_offset_hz / 2
        wanted = max(math.sqrt(self._length), min(self._rate_hz / _CHANNEL_RESOLUTION_HZ, self._length / _MIN_FRAMES))
        self._n_fft: int = min(max(2 ** round(math.log2(wanted)), _N_FFT[0]), _N_FFT[1])
        self._pooled = -(-(self._length // self._n_fft) // _MAX_ROWS)
        """Number of FFT frames summed into each spectrogram row."""
        self._burst_level = 1 + _BURST_SIGMAS / math.sqrt(_BURST_BINS * self._pooled)
        self._power = _spectrograms(recordings, self._n_fft, self._pooled)
        self._rows: int = self._power.shape[1]
        self._mean, self._gain, total_power = mean_spectra(self._power)
        if (surveyed := self._rows * self._pooled * self._n_fft) < self._length:
            rest = recordings.cut(surveyed, self._length)  # Later steps read these samples too.
            total_power += float(np.vdot(rest, rest).real) / self._rows
        if not total_power < _MAX_POWER:
            raise OverflowError("the power of the samples overflows")

    def proposals(self) -> Iterator[Proposal]:
        """Lazily yield candidate signals, the most promising first. The whole band comes last."""
        frames, seen = self._rows * self._pooled, {(0, self._n_fft)}
        for bins, rows in self._regions(_Spectrum(self._mean, frames)):
            if bins not in seen:
                seen.add(bins)
                yield self._proposal(bins, rows)
        yield from self.within(((-self._rate_hz / 2, self._rate_hz / 2),))

    def within(self, bands: tuple[Band, ...]) -> Iterator[Proposal]:
        """Yield candidates within the given bands: first the main burst, then the whole recording."""
        bins = self._bins(_edges(bands))
        burst = self._described(bands, bins, self._activity(bins))
        yield burst
        if burst.span != (0, self._length):
            yield replace(burst, span=(0, self._length), bursts=())

    def levels(self, proposal: Proposal) -> npt.NDArray[np.float32]:
        """Return each receiver's power in a candidate's band, averaged over the recording and relative to noise."""
        return np.asarray(self._mean[:, slice(*self._bins(proposal.edges_hz))].mean(axis=-1))

    def with_hops(self, proposal: Proposal, reach_hz: float) -> Proposal | None:
        """Widen a candidate signal to include its possible frequency hops. Return None if there are none.

        Any intermittently active channel within `reach_hz` counts as a hop. Continuous signals between the hops are
        excluded.
        """
        level = common(_cells(self._power) * self._gain[:, None], FEWEST_RECEIVERS)
        low, high = self._bins(proposal.edges_hz)
        own = slice(low // _BURST_BINS, -(-high // _BURST_BINS))
        weakest = max(float(level[:, own].max()) / _HOP_RANGE, self._burst_level)
        quiet = quantile(level.T, _HOP_PAUSE)
        steady = quiet > weakest
        steady[own] = False
        active = (level > np.maximum(weakest, self._burst_level * quiet)) & ~steady
        first, last = self._bins((proposal.edges_hz[0] - reach_hz, proposal.edges_hz[1] + reach_hz))
        active[:, : first // _BURST_BINS] = active[:, -(-last // _BURST_BINS) :] = False
        columns, rows = np.flatnonzero(active.any(axis=0)).tolist(), np.flatnonzero(active.any(axis=1)).tolist()
        if not columns:
            return None
        first, last = min(columns[0], own.start), max(columns[-1] + 1, own.stop)
        if last - first <= _WIDER * (own.stop - own.start):
            return None
        runs = [(_BURST_BINS * (first + a), _BURST_BINS * (first + b)) for a, b in _runs(~steady[first:last])]
        start, stop = self._span((rows[0], rows[-1] + 1))
        span = (min(start, proposal.span[0]), max(stop, proposal.span[1]))
        return replace(proposal, bands=tuple(self._band(run, 0.0) for run in runs), span=span, bursts=())

    def _regions(self, steady: _Spectrum) -> Iterator[tuple[Span, Span | None]]:
        """Yield each candidate's range of bins, with its range of spectrogram rows if that is known."""
        for rank in range(_STEADY_BANDS):
            if (bins := steady.take_band()) is None:
                break
            yield bins, None
            if rank == 0 and (core := steady.core(bins)):
                yield core, None
        if burst := self._burst():
            yield burst
        if bins := steady.take_line():
            yield bins, None
        # The third receiver may hear the signal below its noise. If it does not, the answer names the two that do.
        if bins := _Spectrum(self._mean, self._rows * self._pooled, FEWEST_RECEIVERS - 1).take_band():
            yield bins, None

    def _burst(self) -> tuple[Span, Span] | None:
        """Return the bins and rows of the strongest burst, or None. A burst may not show in the mean spectrum."""
        relative: Levels = np.multiply(self._power, (self._gain / np.maximum(self._mean, 1.0))[:, None])
        cells = _cells(relative)
        if (cells > self._burst_level).sum(axis=0, dtype=np.int16).max() < min(FEWEST_RECEIVERS, len(cells)):
            return None
        row = int(common(cells, FEWEST_RECEIVERS).max(axis=-1).argmax())
        bins = _Spectrum(relative[:, row], self._pooled).take_band()
        return (bins, self._activity(bins).rows) if bins else None

    def _proposal(self, bins: Span, known_rows: Span | None) -> Proposal:
        activity = self._activity(bins)
        rows = activity.rows
        if known_rows is None and rows[1] - rows[0] < _SHORT_BURST * self._rows:
            # The mean over all rows shows only the top of a burst's spectrum.
            during = self._power[:, rows[0] : rows[1]].mean(axis=1) * self._gain
            wider = _Spectrum(during, (rows[1] - rows[0]) * self._pooled).take_band(bins) or bins
            bins = (min(bins[0], wider[0]), max(bins[1], wider[1]))
        return self._described((self._band(bins, self._margin_hz),), bins, activity)

    def _described(self, bands: tuple[Band, ...], bins: Span, activity: _Activity) -> Proposal:
        step, span = self._n_fft * self._pooled, self._span(activity.rows)
        # The logarithm keeps one strong line from deciding.
        level = np.log1p(self._mean[:, bins[0] : bins[1]]).sum(axis=-1).tolist()
        receivers = sorted(range(len(level)), key=level.__getitem__, reverse=True)
        others = [run for run in _merged(map(self._span, activity.runs)) if run[1] <= span[0] or run[0] >= span[1]]
        bursts = tuple(sorted(others, key=lambda run: run[0] - run[1])[:_MAX_BURSTS])
        clear = min(level) > (bins[1] - bins[0]) * math.log1p(_CLEAR_LEVEL)
        return Proposal(bands, span, activity.strongest * step + step // 2, receivers, clear, not activity.runs, bursts)

    def _bins(self, band: Band) -> Span:
        low, high = (round(edge / self._rate_hz * self._n_fft) + self._n_fft // 2 for edge in band)
        low = min(max(low, 0), self._n_fft - 1)
        return low, min(max(high, low) + 1, self._n_fft)

    def _band(self, bins: Span, margin_hz: float) -> Band:
        low, high = ((edge - 0.5 - self._n_fft // 2) * self._rate_hz / self._n_fft for edge in bins)
        return max(low - margin_hz, -self._rate_hz / 2), min(high + margin_hz, self._rate_hz / 2)

    def _span(self, rows: Span) -> Span:
        step = self._n_fft * self._pooled
        margin = self._margin + step // 2
        stop = self._length if rows[1] == self._rows else min(rows[1] * step + margin, self._length)
        return max(rows[0] * step - margin, 0), stop

    def _activity(self, bins: Span) -> _Activity:
        """Find the spectrogram rows in which the given bins contain a signal."""
        weight, level, quiet, peak = band_levels(self._power, self._mean, self._gain, *bins, FEWEST_RECEIVERS)
        least = quiet * max(_BURST, math.exp(_ROW_SIGMAS / math.sqrt((bins[1] - bins[0]) * self._pooled)))
        if peak <= least:
            return _Activity((0, self._rows), self._rows // 2)
        # A pause has level 1 plus that of spurs, or less if a burst that fills the band has raised the floor.
        spurs = float(common(np.vecdot(weight, self._power[:, :, bins[0] : bins[1]].min(axis=1)), FEWEST_RECEIVERS))
        noise = min(quiet, 1.0 + spurs)
        active = level > max(min(math.sqrt(peak * noise), _ACTIVE_LEVEL * noise), peak / _DYNAMIC_RANGE)
        # The burst is the run of rows with the greatest sum, where active rows gain and pauses cost.
        total = np.concatenate([[0.0], np.where(active, 1.0, -_PAUSE_COST).cumsum()])
        stop = int((total - np.minimum.accumulate(total)).argmax())
        start = int(total[:stop].argmin())
        strong = np.flatnonzero(level[start:stop] >= _STRONG * level[start:stop].max())
        runs = [run for run in _runs(active) if level[run[0] : run[1]].max() > least]
        return _Activity((start, stop), start + int(strong[len(strong) // 2]), runs)


class _Spectrum:
    """Divides a spectrum into the bands of signals.

    Args:
        levels: each receiver's power relative to its noise (R, bins), by ascending frequency.
        frames: number of spectra that these are the mean of.
        needed: number of receivers that must have a signal.
    """

    def __init__(self, levels: Levels, frames: int, needed: int = FEWEST_RECEIVERS) -> None:
        self._level, self._smooth, self._floor = common_spectrum(levels, needed, _MEDIAN_BINS // 2)
        self._scatter = 1 / math.sqrt(frames)
        self._free = np.ones(len(self._level), bool)

    def take_band(self, near: Span | None = None) -> Span | None:
        """Return the band around the highest unused peak, and mark it as used.

        Return None if only noise and tones remain.
        """
        first, last = near or (0, len(self._level))
        top = first + int((self._smooth * self._free)[first:last].argmax())
        peak = float(self._smooth[top])
        if not self._free[top] or peak < self._floor * max(1 + _BAND_SIGMAS * self._scatter, _MIN_BAND_LEVEL):
            return None
        noise = min(_EDGE_LEVEL * self._floor, math.sqrt(peak * self._floor))
        low, high = self._extent(top, noise)
        skirts = slice(max(low - 1, 0), high + 1)
        if peak / _DYNAMIC_RANGE > noise:
            low, high = self._extent(top, peak / _DYNAMIC_RANGE)
        low, high = self._with_other_sideband(low, high, peak)
        self._free[skirts] = self._free[low:high] = False
        return low, high

    def take_line(self) -> Span | None:
        """Return the band around the strongest unused tone, or None if there is none.

        What looks like a tone may be a modulated signal that is narrower than a bin.
        """
        top = int((self._level * self._free).argmax())
        least = self._floor * max(1 + _LINE_SIGMAS * self._scatter, _MIN_LINE_LEVEL)
        if not self._free[top] or self._level[top] < least:
            return None
        return max(top - _LINE_REACH, 0), min(top + _LINE_REACH + 1, len(self._level))

    def core(self, bins: Span) -> Span | None:
        """Return the strongest part of a band if it is much narrower than the band, otherwise None.

        The rest of the band may be just noise within the receivers' passband.
        """
        top = bins[0] + int(self._smooth[bins[0] : bins[1]].argmax())
        level = max(_CORE * float(self._smooth[top]), _EDGE_LEVEL * float(np.median(self._smooth[bins[0] : bins[1]])))
        if level >= self._smooth[top]:
            return None
        low, high = self._extent(top, level)
        return (low, high) if _CORE_NARROWER * (high - low) < bins[1] - bins[0] else None

    def _extent(self, top: int, least: float) -> Span:
        return top + 1 - _reach(self._smooth[top::-1], least), top + _reach(self._smooth[top:], least)

    def _with_other_sideband(self, low: int, high: int, peak: float) -> Span:
        """Extend a band across an adjacent carrier, if the opposite sideband has comparable power."""
        reach = (high - low) // _CARRIER_REACH
        first = max(low - reach, 0)
        carrier = first + int(self._level[first : high + reach].argmax())
        if self._level[carrier] < _CARRIER_LEVEL * peak or low + reach <= carrier < high - reach:
            return low, high
        other = (max(2 * carrier + 1 - high, 0), min(2 * carrier + 1 - low, len(self._level)))
        mirrored = self._smooth[other[0] : other[1]]
        if not mirrored.size or _SIDEBAND_RATIO * mirrored.mean() < self._smooth[low:high].mean():
            return low, high
        return min(low, other[0]), max(high, other[1])


def _reach(slope: Levels, least: float) -> int:
    """Return the number of bins from a signal's spectral peak to the edge of its band.

    The edge is where the power falls below `least`, or where a dip separates the signal from its neighbour.
    """
    lowest, valley = math.inf, 0
    for distance, level in enumerate(slope.tolist()):
        if level < least:
            return max(1, distance)
        if level < lowest:
            lowest, valley = level, distance
        elif level > _VALLEY * lowest:
            return max(1, valley)
    return len(slope)


@cache
def _centring_window(n_fft: int) -> Levels:
    """Return a Hann window with alternating signs, which moves 0 Hz to the middle bin."""
    window = tukey(n_fft, 1.0).copy()
    window[1::2] *= -1
    return window


def _spectrograms(recordings: AlignedRecordings, n_fft: int, pooled: int) -> Levels:
    """Return power spectrograms of shape (receivers, rows, n_fft), with `pooled` frames summed per row.

    Bins are in order of ascending frequency.
    """
    count, rows = len(recordings), recordings.length // (n_fft * pooled)
    window = _centring_window(n_fft)
    if count * rows * pooled * n_fft <= _CHUNK_SAMPLES:
        return pooled_power(recordings.cut(0, recordings.length), window, n_fft, pooled)

    power = np.zeros((count, rows, n_fft), np.float32)
    step = max(1, _CACHED_SAMPLES // n_fft)
    together = max(1, step // pooled)

    def add_rows(top: int) -> None:
        """Compute one batch of spectrogram rows, starting at row `top`, in cache-sized pieces."""
        bottom = min(top + together, rows)
        for receiver, first in itertools.product(range(count), range(0, pooled, step)):
            start, frames = (top * pooled + first) * n_fft, min(step, pooled - first)
            iq = recordings.row(receiver, start, start + (bottom - top) * frames * n_fft)
            power[receiver, top:bottom] += pooled_power(iq[None], window, n_fft, frames)[0]

    map_parts(np.errstate(over="ignore", invalid="ignore")(add_rows), range(0, rows, together), (0.0, SHARE_OF_WORK))
    return power


def _cells(power: Levels) -> Levels:
    """Average every four adjacent frequency bins of the spectrograms."""
    return (power.reshape(-1, _BURST_BINS) @ _BURST_MEAN).reshape(*power.shape[:2], -1)


def _runs(active: npt.NDArray[np.bool_]) -> list[Span]:
    """Return the (start, stop) range of each run of true values."""
    edges = np.flatnonzero(np.diff(active, prepend=False, append=False)).tolist()
    return list(zip(edges[::2], edges[1::2], strict=True))


def _merged(spans: Iterable[Span]) -> list[Span]:
    """Merge sorted ranges that touch or overlap."""
    merged: list[Span] = []
    for start, stop in spans:
        if merged and start <= merged[-1][1]:
            merged[-1] = merged[-1][0], stop
        else:
            merged.append((start, stop))
    return merged


def _edges(bands: tuple[Band, ...]) -> Band:
    return bands[0][0], bands[-1][1]
