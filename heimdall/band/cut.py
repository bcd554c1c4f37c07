"""Cut emissions out of a recording as narrow captures. Pure.

All receivers get the same bins, taper and first sample, so the delays between them stay as they are.
"""

import math
from dataclasses import replace
from functools import cached_property
from typing import Final

import numpy as np
import scipy.fft
from numpy.typing import NDArray

from heimdall.band.spectrogram import Samples
from heimdall.capture import Capture
from heimdall.wire.time import NANOSECONDS, format_datetime_ns, parse_datetime_ns
from heimdall.wire.transmitter import Transmitter

_OVERSAMPLING: Final = 1.5
"""Sample rate over bandwidth. The taper takes the outer quarter, which leaves room for errors of tuning."""
_TAPER_SHARE: Final = 0.25
_SLOWEST_HZ: Final = 8000.0
"""At lower rates, the search for frequency offsets would have too few samples in a segment."""
_FEWEST: Final = 160
"""Samples of a short emission, which is oversampled for it: the built-in model takes 128 plus the greatest delay."""
_GUARD: Final = 16
"""Samples at the new rate on either side of a span, in which the taper's response dies away."""


def narrow_rate_hz(band_hz: tuple[float, float], rate_hz: float) -> float:
    """The least sample rate of a band that is cut from a recording at `rate_hz`."""
    return min(max(_OVERSAMPLING * (band_hz[1] - band_hz[0]), _SLOWEST_HZ), rate_hz)


class Cutter:
    """Cuts from one capture, which must fit into memory. Long emissions share one transform of all of it."""

    def __init__(self, capture: Capture) -> None:
        self._capture, self._iq = capture, capture.array()

    def cut(self, band_hz: tuple[float, float], start: int, stop: int) -> Capture:
        """A band, in hertz from the centre, between two samples; with its own centre frequency, time and band."""
        wide = self._capture
        share = max(narrow_rate_hz(band_hz, wide.sample_rate) / wide.sample_rate, _FEWEST / (stop - start))
        if stop - start > share * wide.length:  # Transforming the span would cost more than all of the band.
            first, spectrum = 0, self._spectrum
        else:
            guard = math.ceil(_GUARD / share)
            first = max(start - guard, 0)
            spectrum = _transform(self._iq[:, first : stop + guard])
        size = spectrum.shape[1]
        kept = min(scipy.fft.next_fast_len(math.ceil(share * size)), size)
        middle = round(sum(band_hz) / 2 / wide.sample_rate * size)
        bins = np.arange(kept) - kept // 2
        tapered = spectrum.take(middle + bins, axis=1, mode="wrap")
        if kept < size:
            tapered *= _taper(bins / kept) * np.float32(kept / size)
        narrow = scipy.fft.ifft(scipy.fft.ifftshift(tapered, axes=1), overwrite_x=True)
        begin, end = (round((sample - first) * kept / size) for sample in (start, stop))
        rate_hz, shift_hz = wide.sample_rate * kept / size, wide.sample_rate * middle / size
        half_hz = min((band_hz[1] - band_hz[0]) / 2, rate_hz / 2)
        return replace(
            wide,
            samples=narrow[:, begin:end].copy(),
            datatype="cf32_le",
            channels=None,
            sample_rate=rate_hz,
            center_frequency=None if not wide.center_frequency else wide.center_frequency + shift_hz,
            capture_time=_later(wide.capture_time, first / wide.sample_rate + begin / rate_hz),
            transmitter=(wide.transmitter or Transmitter()).model_copy(update={"band_hz": (-half_hz, half_hz)}),
        )

    @cached_property
    def _spectrum(self) -> Samples:
        return _transform(self._iq)


def _later(time: str | None, by_s: float) -> str | None:
    """A time in RFC 3339, some seconds later; None if it is unknown."""
    return None if time is None else format_datetime_ns(parse_datetime_ns(time) + round(by_s * NANOSECONDS))


def _transform(iq: Samples) -> Samples:
    return np.asarray(scipy.fft.fft(iq, scipy.fft.next_fast_len(iq.shape[1], real=True)))


def _taper(frequency: NDArray[np.floating]) -> NDArray[np.float32]:
    """A Tukey window over frequencies from -0.5 to 0.5."""
    from_edge = np.minimum((1 - 2 * np.abs(frequency)) / _TAPER_SHARE, 1).astype(np.float32)
    return np.asarray(np.sin(np.float32(np.pi / 2) * from_edge) ** 2)
