"""A job's recording, and the captures decoded from it."""

from collections.abc import Mapping
from typing import Final, Literal, NamedTuple

import numpy as np
import orjson
from numpy.typing import NDArray
from pydantic import TypeAdapter

from heimdall.errors.jobs import MalformedIq, NonFiniteIq, TooLarge
from heimdall.numerics.signal.datatypes import checked, decode, decode_into
from heimdall.numerics.signal.misread import why_misread
from heimdall.numerics.signal.streamed import HELD_SAMPLES, StreamedSamples
from heimdall.wire.geo import Receiver
from heimdall.wire.sigmf import Clock, Datatype
from heimdall.wire.transmitter import Transmitter, Within

CLIPPED_FRACTION: Final = 0.01
_LARGEST_DECODED_BYTES: Final = 4 * 1024**3
"""Maximum decoded size of a recording that must be held in memory. Its features need as much memory again."""
_RECEIVERS: Final = TypeAdapter(tuple[Receiver, ...])
_JSON_DATATYPE: Final = Datatype.parse("cf32_le")  # JSON numbers are decoded to this.

Level = Literal["dbfs", "dbm"]
DatasetBody = bytes | tuple[NDArray[np.complex64] | StreamedSamples, ...]


class StatedArrivals(NamedTuple):
    """The times of arrival supplied by a job without IQ, one per receiver.

    Attributes:
        delay_ns: times relative to one receiver's timestamp, so that floats hold them exactly. Clock errors have not
            been subtracted.
        sigma_ns: the standard deviation of each time, excluding the clock's uncertainty.
        date: the time of the transmission, if the job states it or its timestamps look like Unix time.
    """

    delay_ns: tuple[float, ...]
    sigma_ns: tuple[float, ...]
    date: str | None = None


class IqCapture(NamedTuple):
    """The decoded input for one fix: the simultaneous recordings of all receivers.

    Attributes:
        samples: a private complex64 array (R, N). Full scale is 1 or, at the level `dbm`, |x|² is in milliwatts.
        sample_rate: the rate in hertz, or None if a JSON job relies on the model's rate.
        center_frequency_hz: the tuned frequency, or None if unknown.
        receivers: one receiver per row of `samples`, or empty if the job names none.
        clipped: whether more than 1 % of the samples are at full scale.
        level: the power scale of the samples.
        transmitter: the transmitter properties that the job specifies.
        arrivals: the times of arrival, if the job has no IQ. `samples` is then empty.
        streamed: a long recording that is read from its files on demand. `samples` is then empty.
        windows: the number of windows in the job, which share the signal search's compute budget.
        within: the area in which the job expects the transmitter.
        non_finite: each channel that had NaN or infinity, and its first such sample. Its samples are now zero.
        may_fly: whether a height is guessed from the frequency. A golden vector must not depend on such a guess.
    """

    samples: NDArray[np.complex64]
    sample_rate: float | None
    center_frequency_hz: float | None
    receivers: tuple[Receiver, ...]
    clipped: bool
    level: Level = "dbfs"
    transmitter: Transmitter | None = None
    arrivals: StatedArrivals | None = None
    streamed: StreamedSamples | None = None
    windows: int = 1
    within: Within | None = None
    non_finite: tuple[tuple[int, str], ...] = ()
    may_fly: bool = True


class JobDataset(NamedTuple):
    """A job's dataset before it is decoded.

    Attributes:
        datatype: the body's SigMF datatype, or None for a JSON job, which is already decoded.
        body: the dataset's bytes, or one entry per window: a complex64 array (R, N) or streamed samples.
        ranges: the (start, count) of each window to locate, in samples per channel.
        batch: whether this is a batch job, whose result is a list.
        arrivals: the times of arrival, if the job has no IQ. The body is then its JSON, with one empty range.
        within: the area in which the job expects the transmitter.
        absent: the (id, reason) of each receiver that the job names, but that has no channel in the dataset.
        clocks: what limits the timing of some receivers, by their ids. The model does not see it.
        cut: a sentence that says how far the receivers' files were cut to give them one length, if that was far.
    """

    datatype: Datatype | None
    body: DatasetBody
    channels: int
    ranges: tuple[tuple[int, int], ...]
    batch: bool
    sample_rate: float | None
    center_frequency_hz: float | None
    capture_time: str | None
    receivers: tuple[Receiver, ...]
    session_id: str | None = None
    cache_enabled: bool | None = None
    transmitter: Transmitter | None = None
    arrivals: StatedArrivals | None = None
    within: Within | None = None
    absent: tuple[tuple[str, str], ...] = ()
    clocks: Mapping[str, Clock] | None = None
    cut: str | None = None

    @property
    def is_streamed(self) -> bool:
        """Whether the IQ samples are read from files on demand, rather than held in memory."""
        return not isinstance(self.body, bytes) and isinstance(self.body[0], StreamedSamples)

    def describe(self) -> bytes:
        """Serialise, in canonical form, all the metadata that affects the model's input features."""
        datatype = self.datatype.name if self.datatype else "json"
        head = orjson.dumps([datatype, self.channels, self.sample_rate, self.center_frequency_hz])
        stated = self.transmitter.model_dump_json().encode() if self.transmitter else b""
        windows = b"%d" % len(self.ranges) if len(self.ranges) > 1 else b""  # They share the budget of the search.
        within = self.within.model_dump_json().encode() if self.within else b""
        return head + _RECEIVERS.dump_json(self.receivers) + stated + windows + within


def decode_capture(recording: JobDataset, index: int, level: Level = "dbfs", *, may_stream: bool = False) -> IqCapture:
    """Decode window number `index` of a job's dataset, reading only that window's bytes.

    Args:
        level: `dbm` scales each receiver by its `full_scale_dbm`, so that |x|² is the power of a tone at the antenna,
            in milliwatts; `dbfs` leaves full scale at 1.
        may_stream: whether the model only measures times of arrival, for which the samples need not be in memory.

    Raises:
        MalformedIq: see `heimdall.numerics.signal.datatypes.decode`.
        NonFiniteIq: no channel is finite, or one is not and the job does not name its receivers.
        TooLarge: streamed samples are too many to hold.
    """
    part = None if isinstance(recording.body, bytes) else recording.body[index]
    streamed = part if may_stream and isinstance(part, StreamedSamples) and part.size > HELD_SAMPLES else None
    non_finite: tuple[tuple[int, str], ...] = ()
    try:
        if streamed is None:
            samples, at_full_scale = _decode(recording, index, level)
        else:
            samples, at_full_scale = np.empty((len(streamed), 0), np.complex64), streamed.full_scale_fraction()
    except NonFiniteIq:
        streamed, samples = None, _unchecked(recording, index)
        non_finite = _zero_non_finite(samples)
        if not 0 < len(non_finite) < len(recording.receivers):
            raise
        samples, at_full_scale = checked(samples, _full_scales_dbm(recording, level))
    return IqCapture(
        samples,
        recording.sample_rate,
        recording.center_frequency_hz,
        recording.receivers,
        at_full_scale > CLIPPED_FRACTION,
        level,
        recording.transmitter,
        recording.arrivals,
        streamed,
        len(recording.ranges),
        recording.within,
        non_finite,
    )


def require_declared_datatype(recording: JobDataset, index: int) -> None:
    """Raise `MalformedIq` if a window's bytes evidently have another datatype or byte order than the job declares."""
    if not isinstance(recording.body, bytes) or recording.datatype is None:  # A file is tested when it is opened.
        return
    if cause := why_misread(_window(recording, recording.datatype, index), recording.datatype, recording.channels):
        raise MalformedIq(cause)


def _window(recording: JobDataset, datatype: Datatype, index: int) -> memoryview:
    assert isinstance(recording.body, bytes)
    (start, count), frame = recording.ranges[index], datatype.sample_bytes * recording.channels
    return memoryview(recording.body)[start * frame : (start + count) * frame]


def _decode(recording: JobDataset, index: int, level: Level) -> tuple[NDArray[np.complex64], float]:
    """Decode one window, and return its samples (R, N) and the fraction of them at full scale."""
    if recording.arrivals is not None:
        return np.empty((recording.channels, 0), np.complex64), 0.0
    full_scales_dbm = _full_scales_dbm(recording, level)
    if not isinstance(recording.body, bytes):
        part = recording.body[index]
        if isinstance(part, StreamedSamples):
            return checked(_held(part), full_scales_dbm)[0], part.full_scale_fraction()
        return checked(part, full_scales_dbm)
    datatype = recording.datatype or _JSON_DATATYPE
    return decode(_window(recording, datatype, index), datatype, recording.channels, full_scales_dbm)


def _full_scales_dbm(recording: JobDataset, level: Level) -> tuple[float, ...]:
    calibrated = recording.receivers if level == "dbm" else ()  # Admission has checked that all state a full scale.
    return tuple([r.full_scale_dbm for r in calibrated if r.full_scale_dbm is not None])


def _unchecked(recording: JobDataset, index: int) -> NDArray[np.complex64]:
    """Decode one window into a new array, whatever its values are."""
    if not isinstance(recording.body, bytes):
        part = recording.body[index]
        return np.array(_held(part) if isinstance(part, StreamedSamples) else part, order="C")
    datatype, channels = recording.datatype or _JSON_DATATYPE, recording.channels
    samples = np.empty((channels, recording.ranges[index][1]), np.complex64)
    decode_into(samples, bytes(_window(recording, datatype, index)), datatype, channels, range(channels))
    return samples


def _zero_non_finite(samples: NDArray[np.complex64]) -> tuple[tuple[int, str], ...]:
    """Set the channels with NaN or infinity to zero. Return each of them, with a description of its fault."""
    faults = []
    for channel, row in enumerate(samples):
        if not (finite := np.isfinite(row)).all():
            first = int(np.argmin(finite))
            faults.append((channel, f"sample {first} is {row[first]!s}; every I and Q must be a finite float32"))
            row[:] = 0
    return tuple(faults)


def _held(samples: StreamedSamples) -> NDArray[np.complex64]:
    size = samples.size * _JSON_DATATYPE.sample_bytes
    if size > _LARGEST_DECODED_BYTES:
        raise TooLarge(
            f"this model needs all samples in memory, which takes {size / 2**30:.1f} GiB, but the limit is "
            f"{_LARGEST_DECODED_BYTES / 2**30:g} GiB: locate a shorter part of the recording"
        )
    return samples.read()
