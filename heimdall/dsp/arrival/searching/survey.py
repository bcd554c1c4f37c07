"""Propose bands and time spans in which several receivers may hear one signal, from their spectrograms.

Each receiver's power is taken relative to its own noise floor. The level that counts is the third highest of the
receivers, so that nothing is proposed for what only one or two hear, however strongly. Power cannot tell whether they
hear the same signal: `search` tests each proposal by correlation. See "Detection" in docs/methods.md.
"""

import itertools
import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache
from typing import Final, NamedTuple

import numpy as np
import numpy.typing as npt

from heimdall.dsp.arrival.bins import tukey
from heimdall.dsp.arrival.recordings import AlignedRecordings, Span
from heimdall.dsp.arrival.searching.levels import Levels, band_levels, common, common_spectrum, mean_spectra, quantile
from heimdall.dsp.arrival.spec import Band
from heimdall.dsp.parallel import map_parts
from heimdall.dsp.spectra import pooled_power

SHARE_OF_WORK: Final = 0.35
"""The survey's share of the time of a whole search, for reporting progress."""
NEEDED: Final = 3
"""Receivers that a position needs."""

# The spectrograms.
_N_FFT: Final = (32, 2048)
"""Least and greatest length of a frame. Between them, it is chosen to give as many frames as bins."""
_CHANNEL_RESOLUTION_HZ: Final = 1500.0
"""Resolves the channels of narrow-band radio in a wide recording."""
_MIN_FRAMES: Final = 32
"""Frames that are left even for that resolution, so that a burst can still be told from a steady signal."""
_MAX_ROWS: Final = 256
"""Bounds the memory: 2 MiB per receiver."""
_CHUNK_SAMPLES: Final = 1 << 19
"""Recordings with this many samples in all, 4 MiB, are transformed at once."""
_CACHED_SAMPLES: Final = 3 << 15
"""Longer ones are transformed in pieces of 768 KiB, which stay in the processor's cache."""
_MAX_POWER: Final = 1e22
"""Leaves room for the sums of the later steps in single precision."""

# Bands. A level in sigmas counts the scatter of noise; a false proposal costs only the time of its test.
_STEADY_BANDS: Final = 3
"""Bands of the mean spectrum that are proposed."""
_MEDIAN_BINS: Final = 7
"""A median over this many bins removes a line, which is up to three bins wide."""
_BAND_SIGMAS: Final = 5
"""A band's peak is this far above the floor, which itself lies a sigma below the mean of the noise."""
_MIN_BAND_LEVEL: Final = 1.2
"""And at least this many times the floor, because a receiver's pass band has ripple."""
_LINE_SIGMAS: Final = 12
"""Likewise for a line. Chosen higher, since single bins scatter more than medians and have longer tails."""
_MIN_LINE_LEVEL: Final = 2.0
"""A line has at least as much power as the noise in its bin."""
_LINE_REACH: Final = 2
"""Bins on either side of a line that belong to it: the main lobe of the Hann window."""
_EDGE_LEVEL: Final = 2
"""A band ends at this multiple of the floor, where the signal is as strong as the noise."""
_CLEAR_LEVEL: Final = 4
"""A band with this many times the power of the noise has a coherence of 0.75 between two receivers."""
_DYNAMIC_RANGE: Final = 1e3
"""A band ends this far below its peak: beyond, a receiver's filter shapes the spectrum more than the signal does."""
_VALLEY: Final = 10.0
"""A rise by this factor on the way from a peak is another signal."""
_CORE: Final = 0.1
"""Level relative to the peak that bounds the core of a band."""
_CORE_NARROWER: Final = 3
"""A core is proposed if its band is this many times as wide; else the band's own test is nearly as sensitive."""
_CARRIER_LEVEL: Final = 2
"""A carrier is at least this many times as high as the peak of its sideband."""
_CARRIER_REACH: Final = 3
"""It lies within a third of the sideband's width from an edge."""
_SIDEBAND_RATIO: Final = 3
"""The other sideband has at least a third of the power. Chosen to allow for selective fading."""

# Bursts.
_BURST: Final = 2.0
"""Least ratio of the power in a burst to the power outside."""
_BURST_BINS: Final = 4
"""Bins that are averaged in the search for a burst: the main lobe of the Hann window."""
_BURST_MEAN: Final = np.full(_BURST_BINS, 1 / _BURST_BINS, np.float32)
_BURST_SIGMAS: Final = 10
"""Level of a cell in a burst. Chosen so that noise rarely reaches it at three receivers at once."""
_ROW_SIGMAS: Final = 7
"""Noise alone makes the highest and the lowest rows differ by about five sigmas of their logarithm."""
_ACTIVE_LEVEL: Final = 4
"""A row with this many times the power of the noise is active, however strong the strongest is."""
_PAUSE_COST: Final = 0.25
"""A pause is part of a burst if it is less than four times as long as what it connects."""
_SHORT_BURST: Final = 0.5
"""A burst shorter than this share of the recording is over 3 dB lower in the mean spectrum, and gets its own."""
_STRONG: Final = 0.5
"""A burst is tested in the middle of its rows within 3 dB of the highest, which itself may lie at its edge."""
_MAX_BURSTS: Final = 32
"""Further bursts that are measured, the longest first. Bounds the time; each costs as much as a short job."""
_HOP_RANGE: Final = 30.0
"""A transmitter's other hops are at least 1/30 as strong. Chosen to allow for fading, and to leave out splatter."""
_HOP_PAUSE: Final = 0.25
"""The level of a hop's channel is that of its quietest quarter of the time; a steady signal has no such pauses."""
_WIDER: Final = 1.1
"""A band is measured again if its hops widen it by more than this factor."""


@dataclass(frozen=True, slots=True)
class Proposal:
    """Where a common signal may be.

    Attributes:
        bands: in hertz from the centre frequency.
        span: in samples.
        strongest: the sample around which it is strongest.
        receivers: all, the one with the most power above its noise first.
        clear: whether every receiver has it well above the noise.
        steady: whether its power is about the same all the time.
        bursts: other spans in which the bands have power.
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
    """The rows of the longest burst, its strongest row, and all runs of active rows; none for a steady signal."""

    rows: Span
    strongest: int
    runs: Sequence[Span] = ()


class SignalSurvey:
    """The spectrograms of recordings, with at most 256 rows however long they are.

    Args:
        recordings: at least 32 samples each.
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
        """Frames in each row."""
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
        """Proposals, the most promising first; computed as they are asked for. The whole band is the last."""
        frames, seen = self._rows * self._pooled, {(0, self._n_fft)}
        for bins, rows in self._regions(_Spectrum(self._mean, frames)):
            if bins not in seen:
                seen.add(bins)
                yield self._proposal(bins, rows)
        yield from self.within(((-self._rate_hz / 2, self._rate_hz / 2),))

    def within(self, bands: tuple[Band, ...]) -> Iterator[Proposal]:
        """Proposals for given bands: the strongest burst, then all of the recording, which may hold more of them."""
        bins = self._bins(_edges(bands))
        burst = self._described(bands, bins, self._activity(bins))
        yield burst
        if burst.span != (0, self._length):
            yield replace(burst, span=(0, self._length), bursts=())

    def levels(self, proposal: Proposal) -> npt.NDArray[np.float32]:
        """Each receiver's mean power (R,) in a proposal's band over the whole recording, relative to its noise."""
        return np.asarray(self._mean[:, slice(*self._bins(proposal.edges_hz))].mean(axis=-1))

    def with_hops(self, proposal: Proposal, reach_hz: float) -> Proposal | None:
        """A proposal that adds the channels within reach where power comes and goes; None if there are none.

        Steady signals between them are left out.
        """
        level = common(_cells(self._power) * self._gain[:, None], NEEDED)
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

    def _regions(self, steady: "_Spectrum") -> Iterator[tuple[Span, Span | None]]:
        """Bins of each proposal, and its rows if they are known."""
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
        if bins := _Spectrum(self._mean, self._rows * self._pooled, NEEDED - 1).take_band():
            yield bins, None

    def _burst(self) -> tuple[Span, Span] | None:
        """The strongest burst, which may be too short to show in the mean spectrum."""
        relative: Levels = np.multiply(self._power, (self._gain / np.maximum(self._mean, 1.0))[:, None])
        cells = _cells(relative)
        if (cells > self._burst_level).sum(axis=0, dtype=np.int16).max() < min(NEEDED, len(cells)):
            return None
        row = int(common(cells, NEEDED).max(axis=-1).argmax())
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
        others = [one for one in _merged(map(self._span, activity.runs)) if one[1] <= span[0] or one[0] >= span[1]]
        bursts = tuple(sorted(others, key=lambda one: one[0] - one[1])[:_MAX_BURSTS])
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
        """When there is power in these bins."""
        weight, level, quiet, peak = band_levels(self._power, self._mean, self._gain, *bins, NEEDED)
        least = quiet * max(_BURST, math.exp(_ROW_SIGMAS / math.sqrt((bins[1] - bins[0]) * self._pooled)))
        if peak <= least:
            return _Activity((0, self._rows), self._rows // 2)
        # A pause has level 1 plus that of spurs, or less if a burst that fills the band has raised the floor.
        spurs = float(common(np.vecdot(weight, self._power[:, :, bins[0] : bins[1]].min(axis=1)), NEEDED))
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

    def __init__(self, levels: Levels, frames: int, needed: int = NEEDED) -> None:
        self._level, self._smooth, self._floor = common_spectrum(levels, needed, _MEDIAN_BINS // 2)
        self._scatter = 1 / math.sqrt(frames)
        self._free = np.ones(len(self._level), bool)

    def take_band(self, near: Span | None = None) -> Span | None:
        """The band around the highest peak that is left, if that stands out of the noise. Lines are no peaks."""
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
        """The band around the highest line that is left: it may be a signal too narrow to be resolved."""
        top = int((self._level * self._free).argmax())
        least = self._floor * max(1 + _LINE_SIGMAS * self._scatter, _MIN_LINE_LEVEL)
        if not self._free[top] or self._level[top] < least:
            return None
        return max(top - _LINE_REACH, 0), min(top + _LINE_REACH + 1, len(self._level))

    def core(self, bins: Span) -> Span | None:
        """The top of a band, if it is much narrower: the rest may be noise within the receivers' filters."""
        top = bins[0] + int(self._smooth[bins[0] : bins[1]].argmax())
        level = max(_CORE * float(self._smooth[top]), _EDGE_LEVEL * float(np.median(self._smooth[bins[0] : bins[1]])))
        if level >= self._smooth[top]:
            return None
        low, high = self._extent(top, level)
        return (low, high) if _CORE_NARROWER * (high - low) < bins[1] - bins[0] else None

    def _extent(self, top: int, least: float) -> Span:
        return top + 1 - _reach(self._smooth[top::-1], least), top + _reach(self._smooth[top:], least)

    def _with_other_sideband(self, low: int, high: int, peak: float) -> Span:
        """Mirror a band at a carrier beside it, if there is as much power on the other side."""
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
    """Number of bins from a peak to where its signal falls below a level, or to the valley before the next signal."""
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
    """A Hann window whose alternating signs move 0 Hz to the middle bin."""
    window = tukey(n_fft, 1.0).copy()
    window[1::2] *= -1
    return window


def _spectrograms(recordings: AlignedRecordings, n_fft: int, pooled: int) -> Levels:
    """Power (R, rows, n_fft) by ascending frequency, summed over `pooled` frames in each row."""
    count, rows = len(recordings), recordings.length // (n_fft * pooled)
    window = _centring_window(n_fft)
    if count * rows * pooled * n_fft <= _CHUNK_SAMPLES:
        return pooled_power(recordings.cut(0, rows * pooled * n_fft), window, n_fft, pooled)

    found = np.zeros((count, rows, n_fft), np.float32)
    step = max(1, _CACHED_SAMPLES // n_fft)
    together = max(1, step // pooled)

    def add_rows(top: int) -> None:
        """A piece is either several whole rows, or some frames of one row."""
        bottom = min(top + together, rows)
        for receiver, first in itertools.product(range(count), range(0, pooled, step)):
            start, frames = (top * pooled + first) * n_fft, min(step, pooled - first)
            iq = recordings.row(receiver, start, start + (bottom - top) * frames * n_fft)
            found[receiver, top:bottom] += pooled_power(iq[None], window, n_fft, frames)[0]

    map_parts(np.errstate(over="ignore", invalid="ignore")(add_rows), range(0, rows, together), (0.0, SHARE_OF_WORK))
    return found


def _cells(power: Levels) -> Levels:
    """The mean of neighbouring bins: (R, rows, n_fft) to (R, rows, n_fft / 4)."""
    return (power.reshape(-1, _BURST_BINS) @ _BURST_MEAN).reshape(*power.shape[:2], -1)


def _runs(active: npt.NDArray[np.bool_]) -> list[Span]:
    """The ranges in which the values are true."""
    edges = np.flatnonzero(np.diff(active, prepend=False, append=False)).tolist()
    return list(zip(edges[::2], edges[1::2], strict=True))


def _merged(spans: Iterable[Span]) -> list[Span]:
    """Join ascending spans that touch."""
    merged: list[Span] = []
    for start, stop in spans:
        merged.append((merged.pop()[0] if merged and start <= merged[-1][1] else start, stop))
    return merged


def _edges(bands: tuple[Band, ...]) -> Band:
    return bands[0][0], bands[-1][1]
