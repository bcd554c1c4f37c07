"""A capture: simultaneous recordings of one or several receivers, ready to be sent."""

import math
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from pathlib import Path
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray
from pydantic import JsonValue, ValidationError

from heimdall.errors import CaptureError, option
from heimdall.errors.message import Message
from heimdall.inputs.job.iq import decode, encode, sample_bytes
from heimdall.inputs.receivers.listed import clock_of, listed
from heimdall.inputs.receivers.steadying import oscillators_of
from heimdall.inputs.receivers.table import read_receivers
from heimdall.numerics.signal.misread import why_misread
from heimdall.numerics.signal.resampling import resample
from heimdall.numerics.signal.streamed import Oscillator, StreamedSamples
from heimdall.wire.geo import Receiver
from heimdall.wire.sigmf import (
    CLOCKS,
    EXTENSION_NAME,
    EXTENSION_VERSION,
    Datatype,
    SampleRange,
    SigmfMetadata,
    with_known_global,
)
from heimdall.wire.text import abridged
from heimdall.wire.time import NANOSECONDS, format_datetime_ns, parse_datetime_ns
from heimdall.wire.transmitter import Transmitter
from heimdall.wire.validation import explain

SIGMF_VERSION: Final = "1.2.0"
_HEADROOM: Final = 1.001
"""Margin that keeps the largest sample below full scale after rounding to 16 bits."""
_DIMENSIONS: Final = (1, 2)  # (N,) or (R, N)
_EXTENSION: Final = {"name": EXTENSION_NAME, "version": EXTENSION_VERSION, "optional": False}

CaptureSamples = NDArray[np.complexfloating[Any, Any]] | bytes | StreamedSamples


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class Capture:
    """IQ samples with their metadata.

    Attributes:
        samples: a complex array of shape (receivers, N) or (N,) with full scale 1, a list with one array per
            receiver, or bytes interleaved as in SigMF. A long recording that is located in this process is streamed
            from its files instead. `read` works with all of these.
        sample_rate: the sample rate of every channel, in hertz.
        center_frequency: the frequency that the receivers were tuned to, in hertz, or None if unknown.
        receivers: one receiver per channel, or the path of a receiver table. May be empty if the model needs none.
            Any clock calibration in the table is applied when the capture is located or sent.
        capture_time: time of the first sample, RFC 3339 with up to nine decimal places, or a `datetime`. Without a
            zone it is UTC.
        datatype: SigMF datatype of the bytes; arrays are sent as `cf32_le` or `ci16_le`.
        channels: number of interleaved channels if `samples` is bytes. The default is the number of receivers, or 1.
        windows: the sample ranges that a batch job locates separately. If empty, the whole capture gives one fix.
        description: additional fields of the SigMF global object.
        transmitter: the transmitter's band, propagation mode or height, if known.

    Raises:
        CaptureError: an argument is invalid, or the arguments are inconsistent.

    Examples:
        >>> import numpy as np
        >>> roof = heimdall.receiver("roof", latitude=45.044, longitude=7.672, time_sigma_ns=100)
        >>> hill = heimdall.receiver("hill", latitude=45.030, longitude=7.270, time_sigma_ns=100)
        >>> iq = np.zeros((2, 24_000), np.complex64)
        >>> heimdall.Capture(samples=iq, sample_rate=48e3, receivers=[roof, hill]).duration_s
        0.5
    """

    samples: CaptureSamples
    sample_rate: float
    center_frequency: float | None = None
    receivers: Sequence[Receiver] = ()
    capture_time: str | None = None
    datatype: str = "cf32_le"
    channels: int | None = None
    windows: Sequence[SampleRange] = ()
    description: Mapping[str, JsonValue] = field(default_factory=dict)
    transmitter: Transmitter | None = None

    def __post_init__(self) -> None:
        object.__setattr__(self, "samples", _as_samples(self.samples))
        normalise_receivers_and_time(self)
        _check_length(self)
        if self.receivers and len(self.receivers) != self.num_channels:
            raise CaptureError(
                f"{len(self.receivers)} receiver(s) are given, but the samples have {self.num_channels} channel(s): "
                "give one receiver per channel"
            )
        _check_time(self.capture_time)

    def __repr__(self) -> str:
        facts = [
            f"{self.num_channels} channel(s) of {self.length:,} samples",
            f"{self.duration_s:.4g} s at {self.sample_rate:,.12g} S/s",
            self.center_frequency is not None and f"{self.center_frequency / 1e6:.12g} MHz",
            self.capture_time,
            f"receivers {abridged(receiver.id for receiver in self.receivers)}" if self.receivers else "no receivers",
            self.windows and f"{len(self.windows)} windows",
        ]
        return f"<Capture: {'; '.join(str(fact) for fact in facts if fact)}>"

    @property
    def num_channels(self) -> int:
        """Number of channels, R."""
        if isinstance(self.samples, bytes):
            return self.channels or len(self.receivers) or 1
        return 1 if len(self.samples.shape) == 1 else self.samples.shape[0]

    @property
    def length(self) -> int:
        """Number of samples per channel, N."""
        if isinstance(self.samples, bytes):
            return len(self.samples) // (sample_bytes(self.datatype) * self.num_channels)
        return int(self.samples.shape[-1])

    @property
    def duration_s(self) -> float:
        """Length in seconds."""
        return self.length / self.sample_rate

    def body(self) -> bytes:
        """Return the samples as a SigMF dataset with interleaved channels, after applying any clock calibration.

        Raises:
            CaptureError: arrays cannot be sent with this datatype.
        """
        sent = self.corrected()
        return sent.samples if isinstance(sent.samples, bytes) else encode(sent.array(), sent.datatype)

    def array(self) -> NDArray[np.complex64]:
        """Return the samples as a complex64 array of shape (receivers, N), with full scale 1.

        Raises:
            CaptureError: the datatype is real-valued.
        """
        if isinstance(self.samples, bytes):
            return decode(self.samples, self.datatype, self.num_channels)
        if isinstance(self.samples, StreamedSamples):
            return self.samples.read()
        return np.atleast_2d(self.samples).astype(np.complex64, copy=False)

    def read(self, start: int, stop: int) -> NDArray[np.complex64]:
        """Return `array()[:, start:stop]`, reading and decoding only that span. Do not modify the result.

        Raises:
            CaptureError: the span is empty, the datatype is real-valued, or a file is unreadable.
        """
        return self.part(start, stop).array()

    def part(self, start: int, stop: int) -> Capture:
        """Return the samples `start:stop` as a new capture with an adjusted start time, without decoding them.

        Raises:
            CaptureError: the span is empty.
        """
        start, stop, _ = slice(start, stop).indices(self.length)
        samples: CaptureSamples
        if isinstance(self.samples, bytes):
            frame = sample_bytes(self.datatype) * self.num_channels
            samples = self.samples[start * frame : stop * frame]
        elif isinstance(self.samples, StreamedSamples):
            samples = self.samples.part(start, stop)
        else:
            samples = self.samples[..., start:stop]
        time = self.capture_time
        if time is not None:
            time = format_datetime_ns(parse_datetime_ns(time) + round(start * NANOSECONDS / self.sample_rate))
        return replace(self, samples=samples, capture_time=time, windows=())

    def in_memory(self) -> Capture:
        """Return the capture with its samples loaded into memory, so that it no longer depends on files.

        Raises:
            CaptureError: a file is unreadable, or memory is short.
        """
        return replace(self, samples=self.array()) if isinstance(self.samples, StreamedSamples) else self

    def metadata(self) -> dict[str, Any]:
        """Return the SigMF metadata that is sent with a job, after applying any clock calibration.

        Raises:
            CaptureError: the metadata is invalid.
        """
        return checked_metadata(self.corrected())

    def corrected(self) -> Capture:
        """Return the capture with its receivers' clock calibration applied, as in `Calibration.correct`.

        Calling this again on the result changes nothing.

        Raises:
            CaptureError: the capture has no time, or the calibration is not valid at its midpoint.
        """
        if not any(map(clock_of, self.receivers)):
            return self
        capture = steadied(self)
        receivers = [
            listed(receiver, clock=None, **clock.stated(receiver, middle_ns(self)))
            if (clock := clock_of(receiver))
            else receiver
            for receiver in capture.receivers
        ]
        return replace(capture, receivers=receivers)

    def resampled(self, sample_rate: float) -> Capture:
        """Return the capture at another sample rate. Samples given as bytes are converted to `cf32_le`.

        Args:
            sample_rate: the new rate, hertz.

        Raises:
            CaptureError: the samples are real-valued or not of their datatype, or the rate is too low.
        """
        samples: NDArray[np.complex64] | StreamedSamples
        if isinstance(self.samples, StreamedSamples):
            samples = self.samples.resampled(sample_rate)
        else:
            samples = resample(_to_convert(self), self.sample_rate, sample_rate)
        windows = [scaled(window, sample_rate / self.sample_rate, samples.shape[1]) for window in self.windows]
        datatype = "cf32_le" if isinstance(self.samples, bytes) else self.datatype
        return replace(
            self, samples=samples, sample_rate=sample_rate, datatype=datatype, channels=None, windows=windows
        )


def checked_metadata(capture: Capture) -> dict[str, Any]:
    """Return a capture's SigMF metadata without applying clock calibration. Raise CaptureError if it is invalid."""
    return described(capture)[0]


def described(capture: Capture) -> tuple[dict[str, Any], SigmfMetadata]:
    """Return `checked_metadata`, both as a document and as the object that a worker would parse from it."""
    document = {"global": _global(capture), "captures": [_capture(capture)], "annotations": []}
    try:
        return document, SigmfMetadata.model_validate(with_known_global(document))
    except ValidationError as error:
        raise CaptureError(f"the metadata is not valid: {explain(error)}") from None


def middle_ns(capture: Capture) -> int:
    """Return the timestamp of the capture's midpoint, at which clock calibration is evaluated.

    Raises:
        CaptureError: the capture has no start time.
    """
    if capture.capture_time is None:
        raise CaptureError(
            Message(
                "the clock calibration cannot be applied, because the recording has no start time: give ",
                option.TIME_OF_CAPTURE,
            )
        )
    return parse_datetime_ns(capture.capture_time) + round(capture.duration_s * NANOSECONDS) // 2


def steadied(capture: Capture) -> Capture:
    """Compensate a capture's samples for calibrated clock drift and frequency offset.

    The middle sample keeps its timestamp. The clock offsets are applied later, by `Capture.corrected`.

    Raises:
        CaptureError: there are calibrated clocks, but no time.
    """
    if not any(map(clock_of, capture.receivers)):
        return capture
    rate = capture.sample_rate
    oscillators, receivers = oscillators_of(
        capture.receivers, middle_ns(capture), capture.length, rate, capture.center_frequency
    )
    if all(oscillator == Oscillator() for oscillator in oscillators):
        return capture
    if isinstance(capture.samples, StreamedSamples):
        return replace(capture, samples=capture.samples.steadied(oscillators), receivers=receivers)
    rows = _to_convert(capture)
    samples = np.array([oscillator.taken_out_of(row, rate) for oscillator, row in zip(oscillators, rows, strict=True)])
    # Keep integer samples compact. Rescale them, since a full-scale sample would clip when rotated by 45°.
    if is_compact := sample_bytes(capture.datatype) <= sample_bytes("ci16_le"):
        samples /= max(1.0, _HEADROOM * float(np.abs(samples.view(np.float32)).max()))
    datatype = "ci16_le" if is_compact else "cf32_le"
    return replace(capture, samples=samples, datatype=datatype, channels=None, receivers=receivers)


def refuse_wrong_datatype(capture: Capture) -> None:
    """Raise CaptureError if bytes evidently have another datatype. Once they are converted, no worker can see that."""
    if not isinstance(capture.samples, bytes):
        return
    if cause := why_misread(capture.samples, Datatype.parse(capture.datatype), capture.num_channels):
        raise CaptureError(cause)


def _to_convert(capture: Capture) -> NDArray[np.complex64]:
    """Decode samples that are sent in another form."""
    refuse_wrong_datatype(capture)
    return capture.array()


def normalise_receivers_and_time(frozen: Any) -> None:
    """Normalise the `receivers` and `capture_time` fields of a frozen dataclass during its initialisation.

    A path is replaced by the receivers in that file, and a `datetime` by RFC 3339 text.

    Raises:
        CaptureError: the table cannot be read, or a value has another type.
    """
    receivers, time = frozen.receivers, frozen.capture_time
    if isinstance(receivers, str | os.PathLike):
        object.__setattr__(frozen, "receivers", read_receivers(Path(receivers)))
    elif not all(isinstance(entry, Receiver) for entry in receivers or ()):
        raise CaptureError("receivers must be the path of a receiver table, or a list of heimdall.receiver(…)")
    if isinstance(time, datetime):
        object.__setattr__(frozen, "capture_time", time.isoformat())
    elif isinstance(time, np.datetime64):
        object.__setattr__(frozen, "capture_time", format_datetime_ns(int(time.astype("datetime64[ns]").astype(int))))
    elif not isinstance(time, str | None):
        raise CaptureError(f"capture_time must be a datetime, or text such as 2026-01-01T12:00:00Z, not {time!r}")


def with_time_sigma(capture: Capture, sigma_ns: float | None) -> Capture:
    """Return the capture with `sigma_ns` as the clock uncertainty of every receiver that specifies none.

    If `sigma_ns` is None, the capture is returned unchanged.
    """
    if sigma_ns is None:
        return capture
    return replace(capture, receivers=[receiver.with_time_sigma(sigma_ns) for receiver in capture.receivers])


def as_ci16(capture: Capture) -> Capture:
    """Return a copy of the capture that will be sent as 16-bit integers."""
    samples = _to_convert(capture) if isinstance(capture.samples, bytes) else capture.samples
    return replace(capture, samples=samples, datatype="ci16_le", channels=None)


def scaled(window: SampleRange, ratio: float, length: int) -> SampleRange:
    """Convert a range of sample indices for a recording that was resampled by the factor `ratio`.

    The result is clipped to `length` samples.
    """
    start = min(round(window.sample_start * ratio), length - 1)
    count = min(max(1, round(window.sample_count * ratio)), length - start)
    return SampleRange(sample_start=start, sample_count=count)


def _global(capture: Capture) -> dict[str, Any]:
    fields: dict[str, Any] = {
        **capture.description,
        "core:version": capture.description.get("core:version", SIGMF_VERSION),
        "core:datatype": capture.datatype,
        "core:sample_rate": capture.sample_rate,
        "core:num_channels": capture.num_channels,
    }
    if CLOCKS in fields and _clocks_are_idle(capture):
        del fields[CLOCKS]
    if capture.receivers:
        fields["heimdall:receivers"] = [
            receiver.model_dump(mode="json", exclude_none=True) for receiver in capture.receivers
        ]
    if capture.windows:
        fields["heimdall:samples"] = [window.model_dump() for window in capture.windows]
    if capture.transmitter is not None:
        fields["heimdall:transmitter"] = capture.transmitter.model_dump(mode="json", exclude_none=True)
    if capture.receivers or capture.windows or capture.transmitter:
        fields["core:extensions"] = [*_other_extensions(capture.description), _EXTENSION]
    return fields


def _clocks_are_idle(capture: Capture) -> bool:
    """Return whether the clocks can have neither drifted nor been rounded, because all start with the job."""
    clocks, fresh = capture.description[CLOCKS], {"last_timestamp": capture.capture_time}
    return not capture.windows and isinstance(clocks, dict) and all(clock == fresh for clock in clocks.values())


def _other_extensions(description: Mapping[str, JsonValue]) -> list[JsonValue]:
    declared = description.get("core:extensions")
    known = declared if isinstance(declared, list) else []
    return [entry for entry in known if not (isinstance(entry, dict) and entry.get("name") == EXTENSION_NAME)]


def _capture(capture: Capture) -> dict[str, Any]:
    fields: dict[str, Any] = {"core:sample_start": 0}
    if capture.center_frequency is not None:
        fields["core:frequency"] = capture.center_frequency
    if capture.capture_time is not None:
        time = capture.capture_time
        in_utc = time.endswith("Z") and "T" in time  # The only form that SigMF allows.
        fields["core:datetime"] = time if in_utc else format_datetime_ns(parse_datetime_ns(time))
    return fields


def _as_samples(given: Any) -> CaptureSamples:
    if isinstance(given, bytes | StreamedSamples):
        return given
    if isinstance(given, str | os.PathLike):
        raise CaptureError("the samples must be an array or bytes; to read a file, use heimdall.load")
    try:
        samples: NDArray[Any] = np.asanyarray(given)
    except ValueError:
        lengths = ", ".join(str(np.size(row)) for row in given)
        raise CaptureError(
            f"the arrays differ in length ({lengths} samples): cut them so that all start at the same time and have "
            "the same length"
        ) from None
    if not np.iscomplexobj(samples):
        raise CaptureError("the samples are real-valued; localisation needs complex IQ: pass i + 1j * q")
    if samples.ndim not in _DIMENSIONS:
        raise CaptureError(f"the samples have the shape {samples.shape}; it must be (receivers, N) or (N,)")
    return samples


def _check_length(capture: Capture) -> None:
    if not 0 < capture.sample_rate < math.inf:
        raise CaptureError(f"the sample rate must be above zero, not {capture.sample_rate:g}")
    if not capture.length:
        raise CaptureError("the capture contains no samples")
    if isinstance(capture.samples, bytes):
        frame = sample_bytes(capture.datatype) * capture.num_channels
        if len(capture.samples) % frame:
            raise CaptureError(
                f"the data has {len(capture.samples)} bytes, but {capture.num_channels} channel(s) of "
                f"{capture.datatype} need a multiple of {frame} bytes: check the datatype and the number of channels"
            )


def _check_time(capture_time: str | None) -> None:
    if capture_time is None:
        return
    try:
        parse_datetime_ns(capture_time)
    except ValueError as error:
        raise CaptureError(f"capture_time: {error}") from None
