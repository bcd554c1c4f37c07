"""Specification of a log-mel spectrogram, as given in a model's contract."""

import math
from dataclasses import dataclass
from typing import Literal

import numpy as np

from heimdall.numerics.signal.crop_pad import PadMode, Place
from heimdall.numerics.signal.spectrogram.mel import FilterNorm, MelScale
from heimdall.numerics.signal.spectrogram.stft import Boundary, Sides, Window, extension

Signal = Literal["iq", "envelope", "real"]
PowerScale = Literal["none", "1/n_fft", "1/sum(w)^2"]
Floor = Literal["add", "clamp"]
Log = Literal["ln", "db"]
Normalise = Literal["none", "fixed", "per_sample", "per_receiver"]


@dataclass(frozen=True, slots=True)
class PeakSpec:
    """Settings for scaling a spectrogram relative to its peak, as `librosa.power_to_db` does.

    Attributes:
        of: whether the peak is taken per `receiver`, or over all receivers of a `sample`.
        top_db: optional dynamic range. Values further below the peak are raised to this limit.
        subtract: whether to subtract the peak, so that it becomes 0.
    """

    of: Literal["receiver", "sample"]
    top_db: float | None = None
    subtract: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class LogMelSpec:
    """Specification of a log-mel spectrogram.

    Attributes:
        signal: `iq` for complex samples, `envelope` for their magnitude |x|, or `real` for their real part.
        n_fft: samples per frame, and points of the DFT.
        hop: samples between the starts of two frames.
        window: window function, periodic.
        boundary: how the signal is extended first; see `heimdall.numerics.signal.spectrogram.stft.extension`.
        sides: `two` (-f … +f) for `iq`; either for the others.
        fmin_hz: lower corner of the first filter.
        fmax_hz: upper corner of the last filter.
        sample_rate_hz: nominal sample rate that the filterbank is built for.
        mel_scale: spacing of the filters.
        filter_norm: `slaney` for unit area, `none` for unit peak.
        power_scale: factor on |X|².
        floor: `add` floor_value before the log, or `clamp` to it.
        floor_value: the positive floor, in units of the scaled power.
        log: natural logarithm, or decibel (10·lg).
        peak: optional scaling relative to the peak, applied after the logarithm.
        normalise: (x - mean)/std with `fixed` mean and std, or with those of the whole sample or of each receiver
            (population std, at least 1e-8); or `none`.
        mean: the mean that `fixed` normalisation subtracts.
        std: the positive standard deviation that `fixed` normalisation divides by.
        n_frames: length of the last axis; None keeps every frame.
        place: where to crop and pad.
        pad_mode: what to pad with, after normalisation.

    Raises:
        ValueError: a number is out of range, or `sides` is `one` for a complex signal.
    """

    signal: Signal
    n_fft: int
    hop: int
    n_mels: int
    fmin_hz: float
    fmax_hz: float
    sample_rate_hz: float
    window: Window = "hann"
    boundary: Boundary = "none"
    sides: Sides = "two"
    mel_scale: MelScale = "htk"
    filter_norm: FilterNorm = "none"
    power_scale: PowerScale = "none"
    floor: Floor = "add"
    floor_value: float = 1e-10
    log: Log = "db"
    peak: PeakSpec | None = None
    normalise: Normalise = "none"
    mean: float = 0.0
    std: float = 1.0
    n_frames: int | None = None
    place: Place = "start"
    pad_mode: PadMode = "zeros"

    def __post_init__(self) -> None:
        for name in ("n_fft", "hop", "n_mels", "n_frames"):
            count = getattr(self, name)
            if count is not None and count < 1:
                raise ValueError(f"{name} must be 1 or more, not {count}")
        for name in ("sample_rate_hz", "floor_value", "std"):
            with np.errstate(over="ignore"):
                single = np.float32(getattr(self, name))  # May be rounded to 0 or to infinity.
            if not 0.0 < single < math.inf:
                raise ValueError(f"{name} must be a float32 above 0, not {getattr(self, name)}")
        if self.signal == "iq" and self.sides == "one":
            raise ValueError(
                "a one-sided spectrum would lose the negative frequencies of complex IQ: set sides to 'two', or "
                "signal to 'envelope'"
            )

    def frames_in(self, n_samples: int) -> int:
        """Return the number of output frames for `n_samples`, which must be at least n_fft."""
        if self.n_frames is not None:
            return self.n_frames
        n_samples += sum(extension(n_samples, self.n_fft, self.hop, self.boundary))
        return 1 + (n_samples - self.n_fft) // self.hop
