"""Extract emissions from a wideband recording as narrowband captures.

All receivers are cut with the same bins, taper and first sample, which preserves the delays between them.
"""

import math
from dataclasses import replace
from functools import cached_property
from typing import Final

import numpy as np
import scipy.fft
from numpy.typing import NDArray

from heimdall.client.band.spectrogram import Samples
from heimdall.inputs.job.capture import Capture
from heimdall.numerics.arrival.bins import bin_slices, tapered
from heimdall.numerics.signal.parallel import map_parts
from heimdall.numerics.signal.spectra import padded_fft
from heimdall.wire.time import NANOSECONDS, format_datetime_ns, parse_datetime_ns
from heimdall.wire.transmitter import Transmitter

_OVERSAMPLING: Final = 1.5
"""Ratio of an extracted signal's sample rate to its bandwidth.

At 1.5, the signal fills two thirds of the output band. The extraction filter's roll-off takes another quarter. The
remaining twelfth leaves room for the receivers' tuning errors.
"""
_TAPER_SHARE: Final = 0.25
_SLOWEST_HZ: Final = 8000.0
"""Minimum sample rate of an extracted signal.

The frequency-offset search cuts the signal into short time segments. At a lower rate, these would have too few samples.
"""
_FEWEST: Final = 160
"""Minimum number of samples in an extracted signal. Short emissions are oversampled to reach it.

The built-in model needs 128 samples, plus enough to cover the largest delay between receivers.
"""
_GUARD: Final = 16
"""Number of extra output samples on each side of an extracted signal, in which the filter's transient decays."""
_LONG_FFT: Final = 1 << 17
"""FFT length above which each receiver gets its own thread. Such an FFT takes a millisecond or more."""


def narrow_rate_hz(band_hz: tuple[float, float], rate_hz: float) -> float:
    """Return the minimum sample rate for a band that is extracted from a recording sampled at `rate_hz`."""
    return min(max(_OVERSAMPLING * (band_hz[1] - band_hz[0]), _SLOWEST_HZ), rate_hz)


class Cutter:
    """Extracts narrowband captures from a wideband capture, which must fit into memory.

    Long emissions share a single FFT of the whole capture.
    """

    def __init__(self, capture: Capture) -> None:
        self._capture, self._iq = capture, capture.array()

    def cut(self, band_hz: tuple[float, float], start: int, stop: int) -> Capture:
        """Extract a frequency band between the samples `start` and `stop` as a new capture.

        `band_hz` is relative to the centre frequency. The new capture has its own centre frequency, start time and
        band.
        """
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
    """Add `by_s` seconds to an RFC 3339 timestamp. Return None if `time` is None."""
    return None if time is None else format_datetime_ns(parse_datetime_ns(time) + round(by_s * NANOSECONDS))


def _transform(iq: Samples) -> list[Samples]:
    """Return the spectrum of each receiver's samples."""
    n_fft = scipy.fft.next_fast_len(iq.shape[1], real=True)
    parts = np.split(iq, len(iq)) if n_fft > _LONG_FFT else [iq]
    return [row for spectra in map_parts(lambda rows: padded_fft(rows, n_fft), parts) for row in spectra]


def _band_in_time(spectra: list[Samples], middle: int, kept: int) -> Samples:
    """Transform `kept` bins of a spectrum, centred on the bin `middle`, back to the time domain.

    The result has shape (receivers, kept). It is the complex conjugate of the samples, because it is computed with a
    forward FFT: conj(IDFT(X)) = DFT(conj X)/N.
    """
    size, below = len(spectra[0]), kept // 2
    middle = (middle + size // 2) % size - size // 2
    parts = [*bin_slices(middle, middle + kept - below, size), *bin_slices(middle - below, middle, size)]
    band = np.concatenate([row[part] for row in spectra for part in parts]).reshape(len(spectra), kept)
    taper = _taper(scipy.fft.fftfreq(kept)) if kept < size else np.ones(kept, np.float32)
    return padded_fft(tapered(np.conjugate(band, out=band), taper / np.float32(size)), kept)


def _taper(frequency: NDArray[np.floating]) -> NDArray[np.float32]:
    """Evaluate a Tukey window at normalised frequencies between -0.5 and 0.5."""
    from_edge = np.minimum((1 - 2 * np.abs(frequency)) / _TAPER_SHARE, 1).astype(np.float32)
    return np.asarray(np.sin(np.float32(np.pi / 2) * from_edge) ** 2)
