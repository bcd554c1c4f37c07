"""Log-mel spectrograms of IQ recordings, as specified by a model.

The steps have a fixed order: compute the power spectrum, scale it, apply the mel filters and the power floor, take the
logarithm, scale relative to the peak, normalise, and crop or pad the frames. Because cropping comes last, the
statistics used for normalisation include the cropped frames.
"""

import math
from typing import Any, Final

import numpy as np
import numpy.typing as npt

from heimdall.numerics.signal.crop_pad import crop_or_pad, kept
from heimdall.numerics.signal.spectrogram.log_mel_spec import LogMelSpec, PeakSpec
from heimdall.numerics.signal.spectrogram.mel import Filterbank, mel_filterbank
from heimdall.numerics.signal.spectrogram.stft import (
    extension,
    frame_power,
    frames_of,
    n_bins,
    periodic_window,
    transform_window,
)

_TOGETHER: Final = 1 << 18
"""Number of complex values transformed per call (2 MiB), a trade-off between cache use and call overhead."""
_LONGEST: Final = 1 << 20
"""Maximum number of complex numbers of one receiver that are transformed at once: 8 MiB."""
_STD_FLOOR: Final = 1e-8
"""Lower limit of the standard deviation, so that a constant spectrogram is normalised to zeros."""
_DB_PER_NEPER: Final = 10.0 / math.log(10.0)
_AXES_OF_RECEIVER: Final = 2
_AXES_OF_SAMPLE: Final = 3
_LOW: Final = 1e3
"""Threshold for computing ln(power + floor) with the more accurate `log1p`.

The floor is a small constant that keeps the logarithm finite. `log1p` is needed only if the peak power is below this
multiple of the floor.
"""
_FINE: Final = 0.1
"""Threshold on `std` below which the fixed normalisation (x - mean) / std needs a more precise logarithm.

The unit is that of the natural logarithm. A float32 logarithm has a rounding error of about 1e-6, and dividing by a
smaller `std` would amplify that error too much.
"""


class LogMel:
    """Computes log-mel spectrograms of one specification. Window and filterbank are computed once.

    Receivers are processed a few at a time, or one by one if their recordings are long, so that the data stays in the
    CPU cache. The filterbank's matrix product has the same shape for every receiver, so a receiver's result is
    bit-identical whatever else is processed. Calls keep no state, so one object may be used by several threads.

    Arithmetic is float32. Bands up to 40 dB below the strongest one of their frame are accurate to 1e-4 dB; the error
    grows tenfold per 20 dB, to 0.15 dB at 110 dB (measured with a tone in noise). Samples beyond 1e15 overflow.

    If the power is far below the floor, ln(power + floor) differs from ln(floor) only in its last bits. Normalisation
    would amplify the rounding error, so the more accurate ln(1 + power/floor) is computed instead.

    Raises:
        ValueError: the band does not fit the sample rate.
    """

    __slots__ = ("_filterbank", "_low_offset", "_offset", "_scale", "_window", "spec")

    def __init__(self, spec: LogMelSpec) -> None:
        self.spec = spec
        self._window = transform_window(spec.window, spec.n_fft, spec.sides)
        self._filterbank = Filterbank(scaled_filters(spec))
        per_neper = _DB_PER_NEPER if spec.log == "db" else 1.0
        fixed = spec.normalise == "fixed"
        # Decibels and fixed normalisation are a single affine map of the natural logarithm.
        self._scale = np.float32(per_neper / spec.std if fixed else per_neper)
        self._offset = np.float32(-spec.mean / spec.std if fixed else 0.0)
        self._low_offset = np.float32((math.log(spec.floor_value) * per_neper - spec.mean) / spec.std if fixed else 0.0)

    def __call__(
        self, iq: npt.NDArray[np.complex64], out: npt.NDArray[np.float32] | None = None
    ) -> npt.NDArray[np.float32]:
        """Compute the log-mel spectrograms of one or several items.

        Args:
            iq: complex64 (…, R, N) for R receivers per item; finite, N at least n_fft.
            out: float32 (…, R, n_mels, frames) to write to, if given.

        Returns:
            float32 (…, R, n_mels, frames), bands in ascending order of frequency; `out` if it was given.

        Raises:
            ValueError: N is below n_fft.
        """
        spec = self.spec
        values = self._log_mel(iq)
        if spec.peak is not None:
            self._refer_to_peak(values, spec.peak)
        if spec.normalise in ("per_sample", "per_receiver"):
            of_group = _AXES_OF_SAMPLE if spec.normalise == "per_sample" else _AXES_OF_RECEIVER
            for group in values.reshape(-1, *values.shape[-of_group:]):
                _standardise(group)
        fitted = np.swapaxes(values, -1, -2)
        if spec.n_frames is not None:
            fitted = crop_or_pad(fitted, spec.n_frames, spec.place, spec.pad_mode)
        if out is None:
            return np.ascontiguousarray(fitted)
        np.copyto(out, fitted)
        return out

    def _log_mel(self, iq: npt.NDArray[np.complex64]) -> npt.NDArray[np.float32]:
        """Compute log-mel values of shape (…, receivers, frames, n_mels).

        Normalisation is included only if it uses a fixed mean and standard deviation. This axis order makes the
        filterbank product fastest.
        """
        spec = self.spec
        frames = self._frames(iq.reshape(-1, iq.shape[-1]))
        receivers, length = frames.shape[:2]
        values = np.empty((receivers, length, spec.n_mels), np.float32)
        together = min(max(1, _TOGETHER // (length * spec.n_fft)), receivers)
        stretch = min(length, max(1, _LONGEST // spec.n_fft))
        powers = np.empty((together, stretch, n_bins(spec.n_fft, spec.sides)), np.float32)
        for start in range(0, receivers, together):
            for first in range(0, length, stretch):
                some = frames[start : start + together, first : first + stretch]
                power = powers[: len(some), : some.shape[1]]
                frame_power(some, self._window, spec.sides, power)
                self._filterbank(power, values[start : start + together, first : first + stretch])
        values = values.reshape(*iq.shape[:-1], length, spec.n_mels)
        self._take_logarithm(values)
        return values

    def _refer_to_peak(self, values: npt.NDArray[np.float32], peak: PeakSpec) -> None:
        """Limit a spectrogram's dynamic range and subtract its peak in place, according to the `peak` settings.

        Any normalisation with a fixed mean and standard deviation has already been applied to the input.
        """
        of_group = _AXES_OF_SAMPLE if peak.of == "sample" else _AXES_OF_RECEIVER
        largest = values.max(axis=tuple(range(-of_group, 0)), keepdims=True)
        if peak.top_db is not None:
            np.maximum(values, largest - self._scale * np.float32(peak.top_db / _DB_PER_NEPER), out=values)
        if peak.subtract:
            values -= largest - self._offset

    def _take_logarithm(self, power: npt.NDArray[np.float32]) -> None:
        """Apply floor, logarithm and fixed normalisation to powers (…, R, frames, n_mels) in place."""
        low = self._far_below_the_floor(power)
        if low is None or not low.any():
            self._take_usual_logarithm(power)
            return
        groups = power.reshape(len(low), -1)
        for is_low, group in zip(low, groups, strict=True):
            if is_low:
                self._take_low_logarithm(group)
            else:
                self._take_usual_logarithm(group)

    def _far_below_the_floor(self, power: npt.NDArray[np.float32]) -> npt.NDArray[np.bool_] | None:
        """Return which spectrograms are so weak that their logarithm must be computed with `log1p`.

        There is one flag per receiver, or one per batch item if its receivers are normalised together. Return None if
        the settings never require `log1p`.
        """
        spec = self.spec
        statistics = spec.normalise in ("per_sample", "per_receiver")
        if spec.floor == "clamp" or spec.peak is not None or not (statistics or abs(self._scale) > 1.0 / _FINE):
            return None
        groups = power.shape[: -_AXES_OF_SAMPLE if spec.normalise == "per_sample" else -_AXES_OF_RECEIVER]
        return np.asarray(power.reshape(math.prod(groups), -1).max(axis=-1) < _LOW * spec.floor_value)

    def _take_usual_logarithm(self, power: npt.NDArray[np.float32]) -> None:
        if self.spec.floor == "add":
            power += np.float32(self.spec.floor_value)
        else:
            np.maximum(power, np.float32(self.spec.floor_value), out=power)
        np.log(power, out=power)
        power *= self._scale
        power += self._offset

    def _take_low_logarithm(self, power: npt.NDArray[np.float32]) -> None:
        """Compute ln(1 + power/floor) in place, which stays accurate for very low power.

        The constant ln(floor) is added only for fixed normalisation, because subtracting a mean would remove it.
        """
        power *= np.float32(1.0 / self.spec.floor_value)
        np.log1p(power, out=power)
        power *= self._scale
        power += self._low_offset

    def _frames(self, iq: npt.NDArray[np.complex64]) -> npt.NDArray[Any]:
        """Split the signal into frames. Frames that will be cropped are skipped, unless normalisation needs them."""
        spec = self.spec
        signal: npt.NDArray[Any] = np.abs(iq) if spec.signal == "envelope" else iq.real if spec.signal == "real" else iq
        if spec.boundary != "none" and signal.shape[-1] >= spec.n_fft:
            added = [(0, 0), extension(signal.shape[-1], spec.n_fft, spec.hop, spec.boundary)]
            signal = np.pad(signal, added, "reflect") if spec.boundary == "centre_reflect" else np.pad(signal, added)
        frames = frames_of(signal, spec.n_fft, spec.hop)
        if spec.n_frames is None or spec.peak is not None or spec.normalise in ("per_sample", "per_receiver"):
            return frames
        return frames[:, kept(frames.shape[1], spec.n_frames, spec.place)]


def scaled_filters(spec: LogMelSpec) -> npt.NDArray[np.float32]:
    """Return the mel filterbank multiplied by the power scale, with shape (n_mels, bins)."""
    filters = mel_filterbank(
        sample_rate_hz=spec.sample_rate_hz,
        n_fft=spec.n_fft,
        n_mels=spec.n_mels,
        fmin_hz=spec.fmin_hz,
        fmax_hz=spec.fmax_hz,
        scale=spec.mel_scale,
        norm=spec.filter_norm,
        sides=spec.sides,
    )
    sum_w = float(periodic_window(spec.window, spec.n_fft).sum())
    factor = {"none": 1.0, "1/n_fft": 1.0 / spec.n_fft, "1/sum(w)^2": 1.0 / sum_w**2}[spec.power_scale]
    return filters * np.float32(factor)


def empty_filters(spec: LogMelSpec) -> list[int]:
    """Return the indices of the mel filters that cover no DFT bin.

    As in librosa, such filters receive no power, so their bands stay at the spectrogram's floor value.
    """
    return [int(number) for number in np.flatnonzero(~scaled_filters(spec).any(axis=1))]


def _standardise(values: npt.NDArray[np.float32]) -> None:
    """Normalise to zero mean and unit standard deviation in place.

    The mean and standard deviation are computed in float64, so that a constant input becomes exactly zero.
    """
    values -= np.float32(values.mean(dtype=np.float64))
    values /= np.float32(max(math.sqrt(np.square(values).mean(dtype=np.float64)), _STD_FLOOR))
