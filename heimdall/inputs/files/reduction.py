"""Reduce a recording to fit a job's size limit, while losing as little accuracy as possible.

A recording that fits is sent unchanged. A larger one is first converted to 16-bit samples, then filtered to the
signal's band, and only then cut to the part in which the signal is strongest.

The client does not know which model will run, and rescaling or filtering would mislead models that use power or
spectra. These two steps are therefore limited to jobs that are clearly meant for TDOA: those with at least three
receivers, each with a clock uncertainty. A band that the user specifies is always used.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Final

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray

from heimdall.errors.message import Message, joined
from heimdall.inputs.files.alignment import Aligned
from heimdall.inputs.files.annotations import MarkedPart
from heimdall.inputs.files.formats import Source
from heimdall.inputs.files.notes import Reduced
from heimdall.inputs.files.reading import CHOOSE_PART, Loaded, ReadOptions, Window
from heimdall.inputs.files.windows import Stretch
from heimdall.inputs.job.capture import Capture, with_time_sigma
from heimdall.inputs.job.iq import CF32_BYTES, sample_bytes
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from heimdall.wire.geo import Receiver
from heimdall.wire.time import NANOSECONDS

_CI16_BYTES: Final = 4
_LARGEST: Final = 32767 / 32768
_WEAKEST_RMS: Final = 16 / 32768
"""Lowest RMS amplitude at which samples are converted to 16 bits without rescaling.

At this amplitude, the quantisation noise is 32 dB below the signal.
"""
_CLIPPED_SHARE: Final = 1e-3
"""Fraction of samples that may clip on conversion to 16 bits. Interpolation can push a few above full scale."""
_NEARLY_ALL: Final = 0.9
"""Threshold for simply truncating a recording that exceeds a job's size limit.

If at least this fraction of the recording fits, the rest is cut off without filtering.
"""
_MAX_DECIMATION: Final = 500
_OFFSET_HZ: Final = 250.0
"""Margin on each side of the signal's band for the receivers' frequency errors."""
_STATED_MARGIN: Final = 1.25
_FOUND_MARGIN: Final = 2.0
_SLOWEST_FOUND_HZ: Final = 48_000.0
"""Minimum sample rate after a recording is filtered to an automatically detected band.

The limit preserves weak sidebands outside that band, which improve the timing accuracy.
"""
_PROBES: Final = 256
_FEWEST_PROBES: Final = 8
_MOST_SPECTRA: Final = 2048
_BINS: Final = 8192
_KAISER_BETA: Final = 12.0
"""Shape parameter of the Kaiser window, which gives a main lobe of 8 bins and side lobes of -90 dB."""
_TONE_BINS: Final = 17
"""Width of the median filter that removes tones, such as spurs and the DC peak."""
_EVIDENT: Final = 10.0
"""Peak power, relative to the noise floor, above which a recording clearly contains a signal."""
_OCCUPIED: Final = 2.0
"""Power, relative to the noise floor, above which a frequency or time counts as occupied by the signal."""


@dataclass(frozen=True, slots=True)
class _Survey:
    """Short spectra taken at regular intervals throughout a recording.

    Attributes:
        times_s: the time of each spectrum, from the start of the recording.
        frequencies_hz: the frequency of each bin, relative to the centre.
        power: power relative to each receiver's noise floor, of shape (times, receivers, frequencies).
    """

    times_s: NDArray[np.float64]
    frequencies_hz: NDArray[np.float64]
    power: NDArray[np.float32]

    def band_hz(self) -> tuple[float, float] | None:
        """Return the band that covers all signals seen by at least two receivers, or None if no signal is clear."""
        spectra = self.power.mean(axis=0)
        padded = np.pad(spectra, ((0, 0), (_TONE_BINS // 2,) * 2), mode="edge")
        common = _second_largest(np.median(sliding_window_view(padded, _TONE_BINS, axis=1), axis=2), axis=0)
        if not common.max() >= _EVIDENT:
            return None
        occupied = self.frequencies_hz[common >= _OCCUPIED]
        return float(occupied[0]), float(occupied[-1])

    def best_start_s(self, duration_s: float, band_hz: tuple[float, float] | None) -> float | None:
        """Return the start time of the strongest interval of length `duration_s`.

        Return None if the beginning of the recording is about as strong.
        """
        low, high = band_hz or (-math.inf, math.inf)
        inside = (self.frequencies_hz >= low) & (self.frequencies_hz <= high)
        if not inside.any():
            return None
        strength = _second_largest(self.power[:, :, inside].mean(axis=2), axis=1)
        count = max(1, int(np.count_nonzero(self.times_s - self.times_s[0] < duration_s)))
        sums = sliding_window_view(strength, count).sum(axis=1)
        best = int(np.argmax(sums))
        if not sums[best] - sums[0] > max((_OCCUPIED - 1) * np.median(strength), sums[0] / 10):
            return None
        part = slice(best, best + count)
        excess = np.maximum(strength[part] - strength.min(), 0)
        return float(np.average(self.times_s[part], weights=excess)) - duration_s / 2


def read_best(
    source: Source, options: ReadOptions, limit_bytes: int | None, marked: MarkedPart | None = None
) -> Loaded:
    """Read a recording from `options.window.start_s` on, reducing it if it exceeds the size limit.

    Args:
        options: the read options. Their window must not have a length.
        limit_bytes: maximum size of the samples. If None, they are only truncated, at `options.unpacked_bytes`.
        marked: the part to read instead, if annotations mark one.

    Raises:
        CaptureError: the start is outside the recording, or a file is unreadable.
    """
    rate = options.resample or source.sample_rate
    length = source.length_at(rate)
    first, _, _ = Window((marked or options.window).start_s, samples=1).select(length, rate, 1, source.title)
    start_s, left = first / rate, length - first
    if marked:
        left = min(left, max(round(marked.duration_s * rate), 1))
    stored = None if isinstance(source, Aligned) or rate != source.sample_rate else source.samples.datatype
    size = CF32_BYTES if stored is None else sample_bytes(stored)
    fitting = max(1, (limit_bytes or options.unpacked_bytes) // (size * source.channels))
    changes: list[str] = []
    if left <= fitting or limit_bytes is None or (stored or "c").startswith("r"):
        capture = _read(source, start_s, rate, min(left, fitting))
    else:
        capture, start_s, changes = _Reduction(source, options, start_s, left / rate, limit_bytes).read(size)
    if capture.length < math.floor(left * (capture.sample_rate / rate) + 1e-6):
        changes.append(Message(f"locating only {capture.duration_s:.3g} of {left / rate:.3g} s; ", CHOOSE_PART))
    limit = f"{source.title}: reduced to fit into {(limit_bytes or options.unpacked_bytes) / 2**20:.4g} MiB: "
    reduced = [Reduced(limit, joined("; ", changes))] if changes else []
    notes = (*source.notes_at(rate), *(marked.notes if marked else ()), *reduced)
    return Loaded(source.title, capture, notes, source.ignored, start_s)


def fit(capture: Capture, limit_bytes: int) -> Capture:
    """Shrink a capture to `limit_bytes`, first by converting it to 16 bits if that is harmless, then by truncating.

    A batch job is never cut, and may therefore remain too large.
    """
    size = sample_bytes(capture.datatype)
    if capture.length * size * capture.num_channels <= limit_bytes:
        return capture
    if size > _CI16_BYTES and capture.datatype.startswith("c"):
        compact = _as_16_bits(_beginning(capture, limit_bytes // _CI16_BYTES))
        if compact is not None:
            return compact[0]
    return _beginning(capture, limit_bytes // size)


@dataclass(frozen=True)
class _Reduction:
    """Shrinks a part of a recording that is too large for a job."""

    source: Source
    options: ReadOptions
    start_s: float
    duration_s: float
    limit_bytes: int

    def read(self, stored_bytes: int) -> tuple[Capture, float, list[str]]:
        """Return the reduced capture, its start in seconds, and descriptions of the changes made.

        `stored_bytes` is the size of one sample before any conversion.
        """
        capture, start_s, changes = self._best(min(stored_bytes, _CI16_BYTES), _CI16_BYTES)
        if sample_bytes(capture.datatype) <= _CI16_BYTES:
            return capture, start_s, changes
        if compact := _as_16_bits(capture):
            return compact[0], start_s, [compact[1], *changes]
        capture, start_s, changes = self._best(CF32_BYTES, CF32_BYTES)
        return replace(capture, samples=capture.array(), datatype="cf32_le", channels=None), start_s, changes

    def _best(self, plain_bytes: int, filtered_bytes: int) -> tuple[Capture, float, list[str]]:
        """Choose and read the band and time span that make the best use of a job's size limit.

        `plain_bytes` is the size of an unfiltered sample, and `filtered_bytes` is the size of a filtered one.
        """
        rate, shift_hz, start_s, changes = self.options.resample or self.source.sample_rate, 0.0, self.start_s, []
        count, filtered = (
            max(1, self.limit_bytes // (size * self.source.channels)) for size in (plain_bytes, filtered_bytes)
        )
        if count / rate < _NEARLY_ALL * self.duration_s:
            if self._may_filter and self._band_hz is not None:
                narrow = _narrowed(self.source, self._band_hz, filtered / self.duration_s)
                if filtered / narrow[0] > count / rate:
                    (rate, shift_hz), count = narrow, filtered
                    changes.append(f"keeping only the band {shift_hz - rate / 2:+.0f} to {shift_hz + rate / 2:+.0f} Hz")
            spare_s = self.duration_s - count / rate
            movable = self._survey if spare_s > 0 and not start_s else None
            if movable and (best_s := movable.best_start_s(count / rate, self._band_hz)):
                start_s = min(max(0.0, best_s), spare_s)
                changes.append(f"starting at {start_s:.3f} s, where the signal is strongest")
        count = max(1, min(count, math.floor(self.duration_s * rate + 1e-6)))
        capture = _read(self.source, start_s, rate, count, shift_hz)
        return with_time_sigma(capture, self.options.time_sigma_ns), start_s, changes

    @property
    def _may_filter(self) -> bool:
        options = self.options
        by_user = options.band_hz or (options.transmitter and options.transmitter.band_hz)
        return options.resample is None and (bool(by_user) or _is_timed(self.source.receivers, options.time_sigma_ns))

    @cached_property
    def _band_hz(self) -> tuple[float, float] | None:
        return _stated_band(self.source) or (self._survey.band_hz() if self._survey else None)

    @cached_property
    def _survey(self) -> _Survey | None:
        return _survey(self.source, self.start_s, self.duration_s)


def _read(source: Source, start_s: float, rate: float, count: int, shift_hz: float = 0.0) -> Capture:
    return source.read(Stretch(0, round(start_s * NANOSECONDS), count / rate), rate, shift_hz)


def _is_timed(receivers: Sequence[Receiver], default_sigma_ns: float | None = None) -> bool:
    stated = default_sigma_ns is not None or all(receiver.time_sigma_ns is not None for receiver in receivers)
    return stated and len(receivers) >= FEWEST_RECEIVERS


def _stated_band(source: Source) -> tuple[float, float] | None:
    return None if source.transmitter is None else source.transmitter.band_hz


def _narrowed(source: Source, band_hz: tuple[float, float], wanted: float) -> tuple[float, float]:
    """Return the decimated sample rate for a band, and the required shift of the centre frequency.

    Of the rates that cover the band, the one nearest to `wanted` is chosen.
    """
    low, high = band_hz
    if source.center_frequency is None:  # Nothing could record the shift.
        low, high = -max(-low, high), max(-low, high)
    width = high - low + 2 * _OFFSET_HZ
    slowest = _STATED_MARGIN * width if _stated_band(source) else max(_FOUND_MARGIN * width, _SLOWEST_FOUND_HZ)
    factor = min(math.ceil(source.sample_rate / wanted), int(source.sample_rate / slowest), _MAX_DECIMATION)
    rate = source.sample_rate / max(1, factor)
    farthest = (source.sample_rate - rate) / 2
    return rate, float(min(max(round((low + high) / 2), -farthest), farthest))


def _survey(source: Source, start_s: float, duration_s: float) -> _Survey | None:
    """Compute spectra at regular intervals in part of a recording.

    Return None if that part is too short or has non-finite samples.
    """
    rate = source.sample_rate
    probes = min(int(duration_s * rate) // _BINS, _PROBES, _MOST_SPECTRA // source.channels)
    if probes < _FEWEST_PROBES:
        return None
    starts_s = start_s + np.linspace(0, duration_s - _BINS / rate, probes)
    taper = np.kaiser(_BINS, _KAISER_BETA).astype(np.float32)
    power = np.empty((probes, source.channels, _BINS), np.float32)
    with np.errstate(all="ignore"):
        for spectra, at_s in zip(power, starts_s, strict=True):
            spectra[:] = np.abs(np.fft.fftshift(np.fft.fft(_read(source, at_s, rate, _BINS).array() * taper), 1)) ** 2
        floor = np.median(power.mean(axis=0), axis=1)
        power /= np.where(floor > 0, floor, 1)[:, np.newaxis]
    frequencies_hz = (np.arange(_BINS, dtype=np.float64) - _BINS // 2) * rate / _BINS
    return _Survey(starts_s + _BINS / rate / 2, frequencies_hz, power) if np.isfinite(power).all() else None


def _second_largest(values: NDArray[np.float32], axis: int) -> NDArray[np.float32]:
    """Return the second largest value along the receiver axis, which ignores interference at a single receiver."""
    return np.asarray(np.sort(values, axis=axis).take(-min(2, values.shape[axis]), axis=axis))


def _beginning(capture: Capture, samples: int) -> Capture:
    """Truncate a capture to at most `samples` samples, summed over all channels. Batch jobs are not truncated."""
    count = max(1, samples // capture.num_channels)
    if capture.windows or count >= capture.length:
        return capture
    return replace(capture.part(0, count), capture_time=capture.capture_time)


def _as_16_bits(capture: Capture) -> tuple[Capture, str] | None:
    """Convert a capture to 16-bit samples, and describe the change. Return None if that would degrade it."""
    values = np.ascontiguousarray(capture.array()).view(np.float32)
    peaks = np.abs(values).max(axis=1)
    if not np.isfinite(peaks).all():
        return None
    # The median, so that a strong burst does not hide a weak rest.
    levels = np.median(np.hypot(values[:, 0::32], values[:, 1::32]), axis=1)
    fits = ((levels >= _WEAKEST_RMS) | (peaks == 0)) & ((np.abs(values) > 1).mean(axis=1) <= _CLIPPED_SHARE)
    fits &= peaks <= math.sqrt(2)
    if not fits.all():  # Weak samples that had 16 bits or fewer lose nothing.
        fits |= (peaks <= 1) & (np.rint(values * 32768) == values * 32768).all(axis=1)
    receivers, words = capture.receivers, "converting to 16-bit samples"
    if not fits.all():
        if not _is_timed(receivers):
            return None
        gains = np.where(fits, 1.0, _LARGEST / np.where(fits, 1.0, peaks.astype(np.float64)))
        values = (values * gains[:, np.newaxis]).astype(np.float32)
        receivers = tuple(map(_amplified, receivers, gains, strict=True))
        words = "converting to 16-bit samples, scaled to use the full range"
    samples = np.clip(values, -1.0, _LARGEST).astype(np.float32, copy=False).view(np.complex64)
    return replace(capture, samples=samples, datatype="ci16_le", channels=None, receivers=receivers), words


def _amplified(receiver: Receiver, gain: float) -> Receiver:
    if receiver.full_scale_dbm is None:
        return receiver
    return receiver.model_copy(update={"full_scale_dbm": receiver.full_scale_dbm - 20 * math.log10(gain)})
