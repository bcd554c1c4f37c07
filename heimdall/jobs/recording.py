"""A job's recording, and the captures decoded from it."""

from typing import Final, Literal, NamedTuple

import numpy as np
import orjson
from numpy.typing import NDArray
from pydantic import TypeAdapter

from heimdall.dsp.datatypes import checked, decode
from heimdall.dsp.streamed import HELD_SAMPLES, StreamedSamples
from heimdall.job_errors import TooLarge
from heimdall.wire.geo import Receiver
from heimdall.wire.sigmf import Datatype
from heimdall.wire.transmitter import Transmitter, Within

CLIPPED_FRACTION: Final = 0.01
_LARGEST_DECODED_BYTES: Final = 4 * 1024**3
"""Of a recording that a model needs in memory as a whole; its features take as much again."""
_RECEIVERS: Final = TypeAdapter(tuple[Receiver, ...])
_JSON_DATATYPE: Final = Datatype.parse("cf32_le")  # JSON numbers are decoded to this.

Level = Literal["dbfs", "dbm"]


class StatedArrivals(NamedTuple):
    """The time stamps of a job without IQ, one per receiver.

    Attributes:
        delay_ns: from the first receiver's stamp, so that a float holds them exactly. Clock errors are still in them.
        sigma_ns: standard deviation of each, without the clock's.
    """

    delay_ns: tuple[float, ...]
    sigma_ns: tuple[float, ...]


class IqCapture(NamedTuple):
    """One sample to locate: the simultaneous recordings of all receivers.

    Attributes:
        samples: (R, N) complex64, a private copy; full scale = 1, or |x|² in milliwatts for the level `dbm`.
        sample_rate: hertz; None if a JSON job leaves it to the model.
        center_frequency_hz: None if unknown.
        receivers: one per row of `samples`; empty if the job names none.
        clipped: whether more than 1 % of the samples are at full scale.
        level: reference of |x|².
        transmitter: what the job states about it.
        arrivals: of a job without IQ, whose `samples` have the length 0.
        streamed: the samples of a long recording that stays in its files; `samples` then have the length 0.
        windows: number of samples to locate in its job, which share the budget of the search.
        within: where the job expects the transmitter.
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


class JobDataset(NamedTuple):
    """A job's dataset before it is decoded.

    Attributes:
        datatype: of the body; None for JSON, which is already decoded.
        body: the dataset's bytes, or for each sample an (R, N) complex64 array or its streamed samples.
        ranges: (start, count) per sample to locate, counted per channel.
        batch: whether the job lists its samples, so that its result is a list.
        arrivals: of a job without IQ. Its body is the JSON, and its one range is empty.
        within: from the job's header.
    """

    datatype: Datatype | None
    body: bytes | tuple[NDArray[np.complex64] | StreamedSamples, ...]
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

    @property
    def is_streamed(self) -> bool:
        """Whether the samples are still in their files."""
        return not isinstance(self.body, bytes) and isinstance(self.body[0], StreamedSamples)

    def describe(self) -> bytes:
        """Canonical bytes of everything except the body that determines the features."""
        datatype = self.datatype.name if self.datatype else "json"
        head = orjson.dumps([datatype, self.channels, self.sample_rate, self.center_frequency_hz])
        stated = self.transmitter.model_dump_json().encode() if self.transmitter else b""
        windows = b"%d" % len(self.ranges) if len(self.ranges) > 1 else b""  # They share the budget of the search.
        within = self.within.model_dump_json().encode() if self.within else b""
        return head + _RECEIVERS.dump_json(self.receivers) + stated + windows + within


def decode_capture(recording: JobDataset, index: int, level: Level = "dbfs", *, may_stream: bool = False) -> IqCapture:
    """Decode one sample to locate; reads only its own bytes.

    Args:
        level: `dbm` scales each receiver by its `full_scale_dbm`, so that |x|² is the power of a tone at the antenna,
            in milliwatts; `dbfs` leaves full scale at 1.
        may_stream: whether the model only measures times of arrival, for which the samples need not be in memory.

    Raises:
        MalformedIq, NonFiniteIq: see `heimdall.dsp.datatypes.decode`.
        TooLarge: streamed samples are too many to hold.
    """
    part = None if isinstance(recording.body, bytes) else recording.body[index]
    streamed = part if may_stream and isinstance(part, StreamedSamples) and part.size > HELD_SAMPLES else None
    if streamed is None:
        samples, at_full_scale = _decode(recording, index, level)
    else:
        samples, at_full_scale = np.empty((len(streamed), 0), np.complex64), streamed.full_scale_fraction()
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
    )


def _decode(recording: JobDataset, index: int, level: Level) -> tuple[NDArray[np.complex64], float]:
    """The samples (R, N), and the share of them that is at full scale."""
    if recording.arrivals is not None:
        return np.empty((recording.channels, 0), np.complex64), 0.0
    calibrated = recording.receivers if level == "dbm" else ()  # Admission has checked that all state a full scale.
    full_scales_dbm = tuple([r.full_scale_dbm for r in calibrated if r.full_scale_dbm is not None])
    if not isinstance(recording.body, bytes):
        part = recording.body[index]
        if isinstance(part, StreamedSamples):
            return checked(_held(part), full_scales_dbm)[0], part.full_scale_fraction()
        return checked(part, full_scales_dbm)
    datatype = recording.datatype or _JSON_DATATYPE
    start, count = recording.ranges[index]
    frame = datatype.sample_bytes * recording.channels
    body = memoryview(recording.body)[start * frame : (start + count) * frame]
    return decode(body, datatype, recording.channels, full_scales_dbm)


def _held(samples: StreamedSamples) -> NDArray[np.complex64]:
    size = samples.size * _JSON_DATATYPE.sample_bytes
    if size > _LARGEST_DECODED_BYTES:
        raise TooLarge(
            f"this model needs all samples in memory: {size / 2**30:.1f} GiB, and the limit is "
            f"{_LARGEST_DECODED_BYTES / 2**30:g} GiB; choose a part with --start and --duration"
        )
    return samples.read()
