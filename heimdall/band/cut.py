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
from heimdall.dsp.arrival.bins import bin_slices, tapered
from heimdall.dsp.parallel import map_parts
from heimdall.dsp.spectra import padded_fft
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
_LONG_FFT: Final = 1 << 17
"""A longer transform takes a millisecond or more, which is worth a thread for each receiver."""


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
        size = len(spectrum[0])
        kept = min(scipy.fft.next_fast_len(math.ceil(share * size)), size)
        middle = round(sum(band_hz) / 2 / wide.sample_rate * size)
        conjugate = _band_in_time(spectrum, middle, kept)
        begin, end = (round((sample - first) * kept / size) for sample in (start, stop))
        rate_hz, shift_hz = wide.sample_rate * kept / size, wide.sample_rate * middle / size
        half_hz = min((band_hz[1] - band_hz[0]) / 2, rate_hz / 2)
        return replace(
            wide,
            samples=conjugate[:, begin:end].conj(),
            datatype="cf32_le",
            channels=None,
            sample_rate=rate_hz,
            center_frequency=None if not wide.center_frequency else wide.center_frequency + shift_hz,
            capture_time=_later(wide.capture_time, first / wide.sample_rate + begin / rate_hz),
            transmitter=(wide.transmitter or Transmitter()).model_copy(update={"band_hz": (-half_hz, half_hz)}),
        )

    @cached_property
    def _spectrum(self) -> list[Samples]:
        return _transform(self._iq)


def _later(time: str | None, by_s: float) -> str | None:
    """A time in RFC 3339, some seconds later; None if it is unknown."""
    return None if time is None else format_datetime_ns(parse_datetime_ns(time) + round(by_s * NANOSECONDS))


def _transform(iq: Samples) -> list[Samples]:
    """The spectrum of each receiver."""
    n_fft = scipy.fft.next_fast_len(iq.shape[1], real=True)
    parts = np.split(iq, len(iq)) if n_fft > _LONG_FFT else [iq]
    return [row for spectra in map_parts(lambda rows: padded_fft(rows, n_fft), parts) for row in spectra]


def _band_in_time(spectra: list[Samples], middle: int, kept: int) -> Samples:
    """The conjugate samples (R, kept) of the bins around `middle`: conj(IDFT(X)) is DFT(conj X)/N."""
    size, below = len(spectra[0]), kept // 2
    middle = (middle + size // 2) % size - size // 2
    parts = [*bin_slices(middle, middle + kept - below, size), *bin_slices(middle - below, middle, size)]
    band = np.concatenate([row[part] for row in spectra for part in parts]).reshape(len(spectra), kept)
    taper = _taper(scipy.fft.fftfreq(kept)) if kept < size else np.ones(kept, np.float32)
    return padded_fft(tapered(np.conjugate(band, out=band), taper / np.float32(size)), kept)


def _taper(frequency: NDArray[np.floating]) -> NDArray[np.float32]:
    """A Tukey window over frequencies from -0.5 to 0.5."""
    from_edge = np.minimum((1 - 2 * np.abs(frequency)) / _TAPER_SHARE, 1).astype(np.float32)
    return np.asarray(np.sin(np.float32(np.pi / 2) * from_edge) ** 2)
