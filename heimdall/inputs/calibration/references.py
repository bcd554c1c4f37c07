"""Measure the offsets between the receivers' clocks, using a transmitter at a known position.

See docs/methods.md, "Clocks".
"""

import statistics
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

import numpy as np
from numpy.typing import NDArray
from scipy import fft

from heimdall.errors import CaptureError, option
from heimdall.errors.message import Message
from heimdall.inference.contract.timing import Timing
from heimdall.inference.features.arrival_columns import TimingJob, measure_arrivals
from heimdall.inputs.job.capture import Capture
from heimdall.inputs.receivers.clock import MOST_ERROR_NS
from heimdall.numerics.geo.paths import travel_time_s
from heimdall.numerics.geo.sites import coordinates_of
from heimdall.wire.geo import Point, Receiver
from heimdall.wire.job import Arrival
from heimdall.wire.time import NANOSECONDS, parse_datetime_ns

_BLOCKS: Final = 4
"""Number of clock measurements per recording. Two give the drift, and two more show whether it is constant."""
_BLOCK_SAMPLES: Final = (1024, 65_536)
"""Minimum and maximum number of samples per clock measurement.

Over the maximum length, a clock drift of 15 ppm changes the delay by one sample.
"""
_ALIGNING_SAMPLES: Final = 1 << 19
"""Number of samples used for coarse alignment.

The limit bounds time and memory. At 2.4 MS/s, it covers timestamp errors of up to 70 ms.
"""
_LAG_SHARE: Final = 3
"""Ratio of the signal's length to the largest lag in the coarse search.

At the largest lag, two receivers' recordings still overlap by two thirds.
"""
_BASES: Final = 3
"""Number of receivers tried as the alignment reference, in case the first ones did not detect the signal."""
_FINE_LAG_SAMPLES: Final = 32
"""Half-width of the fine lag search, in samples.

A signal that fills only 1/30 of the band has a correlation peak about 30 samples wide, which still fits.
"""
_TONE_PADDING: Final = 8
"""Zero-padding factor of the FFT that finds the frequency offsets between receivers.

The frequency error is at most half a padded bin. Over the block of samples analysed, that amounts to 1/16 cycle.
"""

Iq = NDArray[np.complex64]


@dataclass(frozen=True, slots=True)
class Reference:
    """The measurements of one reference transmission. All mappings are keyed by receiver id.

    Attributes:
        time_ns: the approximate time of reception, according to the receivers' timestamps.
        sent_ns: the transmit time according to each receiver's clock, relative to `time_ns`.
        sigma_ns: the standard deviation of `sent_ns` due to noise.
        frequency_ppm: each oscillator's frequency error relative to the other receivers. Empty if unknown.
        flight_ns: the time of flight, after which the receiver's clock was read. Missing entries count as zero.
        tilt_ns: the slope of the received amplitude over frequency, which indicates multipath. Empty if unknown.
        place: the transmitter's position, or None if unknown.
    """

    time_ns: int
    sent_ns: Mapping[str, float]
    sigma_ns: Mapping[str, float]
    frequency_ppm: Mapping[str, float] = field(default_factory=dict)
    flight_ns: Mapping[str, float] = field(default_factory=dict)
    tilt_ns: Mapping[str, float] = field(default_factory=dict)
    place: Point | None = None


def from_arrivals(arrivals: Sequence[Arrival], place: Point) -> Reference:
    """Build a `Reference` from the times of arrival of one transmission from the position `place`."""
    time_ns = round(statistics.median_low(arrival.arrival_ns for arrival in arrivals))
    flights_ns, delays_ns = _delays_ns(place, arrivals)
    return Reference(
        time_ns,
        {arrival.id: arrival.arrival_ns - time_ns - delay for arrival, delay in zip(arrivals, delays_ns, strict=True)},
        {arrival.id: arrival.arrival_sigma_ns or 0.0 for arrival in arrivals},
        flight_ns=flights_ns,
        place=place,
    )


def from_capture(capture: Capture, place: Point) -> list[Reference]:
    """Measure the clock offsets at several times in a recording of a transmitter at the position `place`.

    The receivers' timestamps may be wrong by up to a third of the recording's length.

    Raises:
        CaptureError: the recording lacks a time or receivers, is too short, or has no signal common to two receivers.
    """
    if capture.capture_time is None or len(capture.receivers) < 2:  # noqa: PLR2004 - a difference
        raise CaptureError(
            Message(
                "a reference recording needs at least two receivers and a start time: if the time is missing, give it "
                "with ",
                option.TIME_OF_CAPTURE,
            )
        )
    if capture.length < (least := _BLOCKS * _BLOCK_SAMPLES[0]):
        raise CaptureError(
            f"a reference recording needs at least {least} samples per receiver, but this one has {capture.length}"
        )
    references = list(_blocks(capture, parse_datetime_ns(capture.capture_time), place))
    if not references:
        raise CaptureError(
            f"no two receivers detect the same signal in these {capture.duration_s:.3g} s: check the frequency, and "
            "make the recording at least three times as long as the largest clock error"
        )
    return references


def _blocks(capture: Capture, start_ns: int, place: Point) -> Iterator[Reference]:
    flights_ns, delays_ns = _delays_ns(place, capture.receivers)
    rate, ids = capture.sample_rate, [receiver.id for receiver in capture.receivers]
    margin = max(0, (capture.length - _ALIGNING_SAMPLES) // 2)
    base, lags = _clearest_alignment(capture.read(margin, min(margin + _ALIGNING_SAMPLES, capture.length)))
    first, end = -int(lags.min()), capture.length - int(lags.max())
    length = min((end - first) // _BLOCKS, _BLOCK_SAMPLES[1])
    timing = Timing(bands="auto", max_lag_s=_FINE_LAG_SAMPLES / rate, time_sigma_ns=0)
    unstated = [Receiver(id=receiver.id, geolocation=receiver.geolocation) for receiver in capture.receivers]
    for start in np.linspace(first, end - length, _BLOCKS).astype(int):
        iq = capture.read(start + lags.min(), start + lags.max() + length)
        block = np.stack([row[lag:][:length] for row, lag in zip(iq, lags - lags.min(), strict=True)])
        drifted, _ = _whole_lags(block, base)
        block = np.stack([np.roll(row, -lag) for row, lag in zip(block, drifted, strict=True)])
        cycles = _offsets(block, base)
        block *= np.exp(-2j * np.pi * np.outer(cycles, np.arange(length))).astype(np.complex64)
        # The alignment may have chosen any repetition of a looped signal.
        job = TimingJob(block, rate, unstated, capture.center_frequency, capture.transmitter, may_loop=False)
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
    """Align the recordings to the receiver that correlates best with all others.

    Return that receiver's index, and every receiver's lag behind it in samples.

    Only the first few receivers are candidates.
    """
    alignments = [_whole_lags(iq, base) for base in range(min(len(iq), _BASES))]
    base = int(np.argmax([clarity for _, clarity in alignments]))
    return base, alignments[base][0]


def _whole_lags(iq: Iq, base: int) -> tuple[NDArray[np.intp], float]:
    """Return each receiver's integer lag behind receiver `base`, and the sum of the correlation peaks.

    The correlation uses x[n]·conj(x[n-1]), in which a frequency offset is only a constant phase.
    """
    steps = iq[:, 1:] * iq[:, :-1].conj()
    steps -= steps.mean(axis=1, keepdims=True)
    steps /= np.maximum(np.linalg.norm(steps, axis=1, keepdims=True), np.finfo(np.float32).tiny)
    reach = steps.shape[1] // _LAG_SHARE
    spectra = fft.fft(steps, fft.next_fast_len(steps.shape[1] + reach))
    correlation = np.abs(np.roll(fft.ifft(spectra * spectra[base].conj()), reach, axis=1)[:, : 2 * reach + 1])
    return correlation.argmax(axis=1) - reach, float(correlation.max(axis=1).sum())


def _offsets(aligned: Iq, base: int) -> NDArray[np.float64]:
    """Estimate frequency offsets from receiver `base`, in cycles per sample, from the FFT of x_r·conj(x_base)."""
    centred = aligned - aligned.mean(axis=1, keepdims=True)
    size = fft.next_fast_len(_TONE_PADDING * aligned.shape[1])
    offsets: NDArray[np.float64] = fft.fftfreq(size)[np.abs(fft.fft(centred * centred[base].conj(), size)).argmax(1)]
    return offsets


def _delays_ns(place: Point, receivers: Sequence[Receiver]) -> tuple[dict[str, float], list[float]]:
    """Return each receiver's time of flight, and its total known delay (flight plus `time_error_ns`).

    The path is a straight line if the transmitter's height is known. Otherwise it follows the ground at the receiver's
    height.
    """
    if absurd := [receiver for receiver in receivers if abs(receiver.time_error_ns or 0.0) >= MOST_ERROR_NS]:
        raise CaptureError(
            f"{absurd[0].id}: time_error_ns is {absurd[0].time_error_ns:g}, which is implausibly large: check its unit"
        )
    latitudes, longitudes, heights_m = coordinates_of(receiver.geolocation for receiver in receivers)
    has_height = place.is_3d
    transmitter = place.latitude, place.longitude, place.altitude_m if has_height else heights_m
    flights_s = travel_time_s(
        transmitter, (latitudes, longitudes, heights_m), "line_of_sight" if has_height else "ground"
    )
    flights_ns = {
        receiver.id: flight_s * NANOSECONDS for receiver, flight_s in zip(receivers, flights_s.tolist(), strict=True)
    }
    return flights_ns, [flights_ns[receiver.id] + (receiver.time_error_ns or 0.0) for receiver in receivers]
