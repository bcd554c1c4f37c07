"""Measure by how much the receivers' clocks differ at one moment, from a transmitter at a known place.

See docs/methods.md, "Clocks".
"""

import statistics
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

import numpy as np
from numpy.typing import NDArray
from scipy import fft

from heimdall.capture import Capture
from heimdall.errors import CaptureError
from heimdall.geo.paths import travel_time_s
from heimdall.model.arrival_columns import TimingJob, measure_arrivals
from heimdall.model.contract.timing import Timing
from heimdall.receivers.clock import MOST_ERROR_NS
from heimdall.wire.geo import Point, Receiver
from heimdall.wire.job import Arrival
from heimdall.wire.time import NANOSECONDS, parse_datetime_ns

_BLOCKS: Final = 4
"""Measurements per recording. Two give a drift, and two more show whether the clocks run evenly."""
_BLOCK_SAMPLES: Final = (1024, 65_536)
"""Least and greatest length of one. Chosen so that a drift of 15 ppm smears the longest by one sample."""
_ALIGNING_SAMPLES: Final = 1 << 19
"""Searched for the whole lags. Chosen to bound time and memory; it finds stamps that are 70 ms off at 2.4 MS/s."""
_LAG_SHARE: Final = 3
"""Whole lags are searched up to a third of the length, so that two thirds still overlap."""
_BASES: Final = 3
"""Receivers that are tried as the base of the alignment, in case the first ones are deaf."""
_FINE_LAG_SAMPLES: Final = 32
"""Searched around a whole lag. Chosen to cover the correlation peak of a signal that fills a thirtieth of the band."""
_TONE_PADDING: Final = 8
"""The spectrum is padded so, which leaves at most 1/16 of a cycle of frequency offset over a block."""

Iq = NDArray[np.complex64]


@dataclass(frozen=True, slots=True)
class Reference:
    """One reference transmission.

    Attributes:
        time_ns: about when it was heard, by the receivers' stamps.
        sent_ns: by receiver id: when it was sent by that receiver's clock, after `time_ns`.
        sigma_ns: by receiver id: standard deviation of that figure from noise.
        frequency_ppm: by receiver id: by how much its oscillator is above the others; empty if unknown.
        flight_ns: by receiver id: how much later it arrived, which is when the clock was read; empty = at once.
        tilt_ns: by receiver id: the slope of its amplitude over frequency, which shows multipath; empty if unknown.
        place: where it was sent from; None if unknown.
    """

    time_ns: int
    sent_ns: Mapping[str, float]
    sigma_ns: Mapping[str, float]
    frequency_ppm: Mapping[str, float] = field(default_factory=dict)
    flight_ns: Mapping[str, float] = field(default_factory=dict)
    tilt_ns: Mapping[str, float] = field(default_factory=dict)
    place: Point | None = None


def from_arrivals(arrivals: Sequence[Arrival], place: Point) -> Reference:
    """The reference of one transmission's time stamps."""
    time_ns = round(statistics.median_low(one.arrival_ns for one in arrivals))
    flights_ns, delays_ns = _delays_ns(place, arrivals)
    return Reference(
        time_ns,
        {one.id: one.arrival_ns - time_ns - delay for one, delay in zip(arrivals, delays_ns, strict=True)},
        {one.id: one.arrival_sigma_ns or 0.0 for one in arrivals},
        flight_ns=flights_ns,
        place=place,
    )


def from_capture(capture: Capture, place: Point) -> list[Reference]:
    """The references in a recording of the transmitter. The stamps may be off by up to a third of its length.

    Raises:
        CaptureError: it has no time or receivers, is too short, or no two receivers hear the same signal.
    """
    if capture.capture_time is None or len(capture.receivers) < 2:  # noqa: PLR2004 - a difference
        raise CaptureError("a reference needs the time of its first sample (--time), and two receivers or more")
    if capture.length < (least := _BLOCKS * _BLOCK_SAMPLES[0]):
        raise CaptureError(f"a reference needs {least} samples per receiver; this one has {capture.length}")
    found = list(_blocks(capture, parse_datetime_ns(capture.capture_time), place))
    if not found:
        raise CaptureError(
            f"no two receivers hear the same signal in these {capture.duration_s:.3g} s: check the frequency, and "
            "record the reference for at least three times as long as the stamps may be off"
        )
    return found


def _blocks(capture: Capture, start_ns: int, place: Point) -> Iterator[Reference]:
    flights_ns, delays_ns = _delays_ns(place, capture.receivers)
    rate, ids = capture.sample_rate, [one.id for one in capture.receivers]
    margin = max(0, (capture.length - _ALIGNING_SAMPLES) // 2)
    base, lags = _clearest_alignment(capture.read(margin, min(margin + _ALIGNING_SAMPLES, capture.length)))
    first, end = -lags.min(), capture.length - lags.max()
    length = min((end - first) // _BLOCKS, _BLOCK_SAMPLES[1])
    timing = Timing(bands="auto", max_lag_s=_FINE_LAG_SAMPLES / rate, time_sigma_ns=0)
    unstated = [Receiver(id=one.id, geolocation=one.geolocation) for one in capture.receivers]
    for start in np.linspace(first, end - length, _BLOCKS).astype(int):
        iq = capture.read(start + lags.min(), start + lags.max() + length)
        block = np.stack([row[lag:][:length] for row, lag in zip(iq, lags - lags.min(), strict=True)])
        drifted, _ = _whole_lags(block, base)
        block = np.stack([np.roll(row, -lag) for row, lag in zip(block, drifted, strict=True)])
        cycles = _offsets(block, base)
        block *= np.exp(-2j * np.pi * np.outer(cycles, np.arange(length))).astype(np.complex64)
        job = TimingJob(block, rate, unstated, capture.center_frequency, capture.transmitter)
        columns = measure_arrivals([job], timing)[0].columns
        heard = np.flatnonzero(columns["arrival_heard"])
        sent_ns = (lags + drifted) / rate * NANOSECONDS + columns["arrival_ns"] - delays_ns
        # A receiver whose oscillator is high sees the signal low.
        ppm = -1e6 * cycles * rate / capture.center_frequency if capture.center_frequency else None
        if len(heard) > 1:
            yield Reference(
                start_ns + round((start + length / 2) / rate * NANOSECONDS),
                {ids[row]: float(sent_ns[row]) for row in heard},
                {ids[row]: float(columns["arrival_sigma_ns"][row]) for row in heard},
                {} if ppm is None else {ids[row]: float(ppm[row]) for row in heard},
                flights_ns,
                {ids[row]: float(columns["arrival_tilt_ns"][row]) for row in heard},
                place,
            )


def _clearest_alignment(iq: Iq) -> tuple[int, NDArray[np.intp]]:
    """The receiver that matches the others best, of the first few, and everyone's lag behind it in samples."""
    found = [_whole_lags(iq, base) for base in range(min(len(iq), _BASES))]
    base = int(np.argmax([clarity for _, clarity in found]))
    return base, found[base][0]


def _whole_lags(iq: Iq, base: int) -> tuple[NDArray[np.intp], float]:
    """Lags in whole samples behind one receiver, and the sum of the correlations at them.

    The products of neighbouring samples are correlated, since a frequency offset only turns them by a constant phase.
    """
    steps = iq[:, 1:] * iq[:, :-1].conj()
    steps -= steps.mean(axis=1, keepdims=True)
    steps /= np.maximum(np.linalg.norm(steps, axis=1, keepdims=True), np.finfo(np.float32).tiny)
    reach = steps.shape[1] // _LAG_SHARE
    spectra = fft.fft(steps, fft.next_fast_len(steps.shape[1] + reach))
    correlation = np.abs(np.roll(fft.ifft(spectra * spectra[base].conj()), reach, axis=1)[:, : 2 * reach + 1])
    return correlation.argmax(axis=1) - reach, float(correlation.max(axis=1).sum())


def _offsets(aligned: Iq, base: int) -> NDArray[np.float64]:
    """Frequency offsets from one receiver in cycles per sample: the tone that is left of x_r·conj(x_base)."""
    centred = aligned - aligned.mean(axis=1, keepdims=True)
    size = fft.next_fast_len(_TONE_PADDING * aligned.shape[1])
    offsets: NDArray[np.float64] = fft.fftfreq(size)[np.abs(fft.fft(centred * centred[base].conj(), size)).argmax(1)]
    return offsets


def _delays_ns(place: Point, receivers: Sequence[Receiver]) -> tuple[dict[str, float], list[float]]:
    """Each receiver's flight; and what makes its stamp late besides the error that is sought: that, and a stated one.

    The flight is straight if the transmitter's height is known, else along the ground at the receiver's height.
    """
    if absurd := [one for one in receivers if abs(one.time_error_ns or 0.0) >= MOST_ERROR_NS]:
        raise CaptureError(f"{absurd[0].id}: no clock is off by {absurd[0].time_error_ns:g} ns (time_error_ns)")
    points = [one.geolocation for one in receivers]
    latitudes, longitudes, heights_m = np.array([(one.latitude, one.longitude, one.altitude_m) for one in points]).T
    has_height = len(place.coordinates) > 2  # noqa: PLR2004 - the third coordinate
    transmitter = place.latitude, place.longitude, place.altitude_m if has_height else heights_m
    flights_s = travel_time_s(
        transmitter, (latitudes, longitudes, heights_m), "line_of_sight" if has_height else "ground"
    )
    flights_ns = {one.id: flight_s * NANOSECONDS for one, flight_s in zip(receivers, flights_s.tolist(), strict=True)}
    return flights_ns, [flights_ns[one.id] + (one.time_error_ns or 0.0) for one in receivers]
