"""A job's recording, and the captures decoded from it."""

from typing import Final, Literal, NamedTuple

import numpy as np
import orjson
from numpy.typing import NDArray
from pydantic import TypeAdapter

from heimdall.dsp.datatypes import checked, decode
from heimdall.wire.geo import Receiver
from heimdall.wire.sigmf import Datatype

CLIPPED_FRACTION: Final = 0.01
_RECEIVERS: Final = TypeAdapter(tuple[Receiver, ...])
_JSON_DATATYPE: Final = Datatype.parse("cf32_le")  # JSON numbers are decoded to this.

Level = Literal["dbfs", "dbm"]


class IqCapture(NamedTuple):
    """One sample to locate: the simultaneous recordings of all receivers.

    Attributes:
        samples: (R, N) complex64, a private copy; full scale = 1, or |x|² in milliwatts for the level `dbm`.
        sample_rate: hertz; None if a JSON job leaves it to the model.
        center_frequency_hz: None if unknown.
        receivers: one per row of `samples`; empty if the job names none.
        clipped: whether more than 1 % of the samples are at full scale.
        level: reference of |x|².
    """

    samples: NDArray[np.complex64]
    sample_rate: float | None
    center_frequency_hz: float | None
    receivers: tuple[Receiver, ...]
    clipped: bool
    level: Level = "dbfs"


class Recording(NamedTuple):
    """A job's dataset before it is decoded.

    Attributes:
        datatype: of the body; None for JSON, which is already decoded.
        body: the dataset's bytes, or one (R, N) complex64 array per sample.
        ranges: (start, count) per sample to locate, counted per channel.
        batch: whether the job lists its samples, so that its result is a list.
    """

    datatype: Datatype | None
    body: bytes | tuple[NDArray[np.complex64], ...]
    channels: int
    ranges: tuple[tuple[int, int], ...]
    batch: bool
    sample_rate: float | None
    center_frequency_hz: float | None
    capture_time: str | None
    receivers: tuple[Receiver, ...]
    session_id: str | None = None
    cache_enabled: bool | None = None

    def describe(self) -> bytes:
        """Canonical bytes of everything except the body that determines the features."""
        datatype = self.datatype.name if self.datatype else "json"
        head = orjson.dumps([datatype, self.channels, self.sample_rate, self.center_frequency_hz])
        return head + _RECEIVERS.dump_json(self.receivers)


def decode_capture(recording: Recording, index: int, level: Level = "dbfs") -> IqCapture:
    """Decode one sample to locate; reads only its own bytes.

    Args:
        recording: of the job.
        index: of the sample.
        level: `dbm` scales each receiver by its `full_scale_dbm`, so that |x|² is the power of a tone at the antenna,
            in milliwatts; `dbfs` leaves full scale at 1.

    Raises:
        MalformedIq, NonFiniteIq: see `heimdall.dsp.datatypes.decode`.
    """
    calibrated = recording.receivers if level == "dbm" else ()  # Admission has checked that all state a full scale.
    full_scales_dbm = tuple([r.full_scale_dbm for r in calibrated if r.full_scale_dbm is not None])
    if isinstance(recording.body, bytes):
        datatype = recording.datatype or _JSON_DATATYPE
        start, count = recording.ranges[index]
        frame = datatype.sample_bytes * recording.channels
        body = memoryview(recording.body)[start * frame : (start + count) * frame]
        samples, at_full_scale = decode(body, datatype, recording.channels, full_scales_dbm)
    else:
        samples, at_full_scale = checked(recording.body[index], full_scales_dbm)
    clipped = at_full_scale > CLIPPED_FRACTION
    return IqCapture(samples, recording.sample_rate, recording.center_frequency_hz, recording.receivers, clipped, level)
