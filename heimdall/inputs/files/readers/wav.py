"""WAV files with IQ: I in the left channel, Q in the right, and one such pair per receiver.

| chunk  | written by                 | content                                                           |
|--------|----------------------------|-------------------------------------------------------------------|
| `fmt ` | all                        | sample rate, channels, sample type                                |
| `data` | all; KiwiSDR writes many   | the samples                                                       |
| `auxi` | SDR#, HDSDR, SDRuno        | start time (UTC, milliseconds) and centre frequency (32 bits)     |
|        | SDRangel                   | the same in local time                                            |
|        | SDR Console                | XML with `UTCSeconds` and `RadioCenterFreq`                       |
| `kiwi` | KiwiSDR                    | GNSS time of the next `data` chunk; see `kiwi`                    |
"""

import re
import struct
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import numpy as np

from heimdall.errors import CaptureError
from heimdall.inputs.files.notes import Routine
from heimdall.inputs.files.readers import kiwi
from heimdall.inputs.files.readers.hints import Hints, hints_of
from heimdall.inputs.files.readers.integers import raised, unused_bits
from heimdall.inputs.files.readers.riff import Chunk, byte_order, chunks
from heimdall.inputs.files.reading import MILLISECOND_NS, ReadOptions, check_header
from heimdall.inputs.files.recording import StoredCapture, with_notes
from heimdall.inputs.files.samples import FileBytes, Interleaved, whole_file

_FMT: Final = "HHIIHH"
_AUXI: Final = struct.Struct("<8H8HI")
_PCM, _FLOAT, _EXTENSIBLE = 1, 3, 0xFFFE
_SUBFORMAT_AT: Final = 24
_PACKED_BITS: Final = 24
_TYPES: Final = {
    (_PCM, 8): "cu8",
    (_PCM, 16): "ci16",
    (_PCM, _PACKED_BITS): "ci32",
    (_PCM, 32): "ci32",
    (_FLOAT, 32): "cf32",
    (_FLOAT, 64): "cf64",
}
_LOOKED_AT: Final = 16_384
"""Number of samples to inspect when checking whether a file is audio rather than IQ."""
_ZONE_NS: Final = 15 * 60 * 1000 * MILLISECOND_NS
"""Granularity of time-zone offsets: a quarter of an hour."""
_XML_BYTES: Final = 16_384
_CORRECT_RATE: Final = (
    "correct it with `sox -r HERTZ OLD.wav NEW.wav`. That drops the file's time and frequency; to keep them, edit the "
    "rate in a hex editor instead (32 bits at offset 12 of the chunk `fmt `)"
)
_WRAPS_AT_HZ: Final = 1 << 32
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


@dataclass(frozen=True, slots=True)
class FmtChunk:
    """The content of the `fmt ` chunk.

    Attributes:
        rate: the sample rate, in hertz.
        channels: number of IQ channels.
        datatype: SigMF datatype of the samples after reading.
        packed: the file's components are 24 bits wide.
    """

    rate: int
    channels: int
    datatype: str
    packed: bool


def open_wav(path: Path, options: ReadOptions) -> list[StoredCapture]:
    """Open a WAV file; an interrupted KiwiSDR file gives several recordings.

    Raises:
        CaptureError: the file is damaged or holds no IQ, or its header contradicts the options.
    """
    whole = whole_file(path)
    order = byte_order(whole, path.name)
    found = list(chunks(whole, order, path.name))
    form = _format(whole, found, order, path.name)
    check_header(path.name, form.datatype, float(form.rate), form.channels, options, remedy=_CORRECT_RATE)
    data = [chunk for chunk in found if chunk.name == b"data" and chunk.size]
    samples = _samples(whole, data, form)
    if not samples.length:
        raise CaptureError(f"{path.name}: it contains no samples")
    _refuse_sound(samples, path.name)
    notes = [*_tails(data, samples, path.name), *filter(None, [unused_bits(samples, path.name, options)])]
    full = raised(samples, options, path.name)
    template = _recording(path, options, form, full, _hints(path, _auxi(whole, found)))
    stamps, without_fix = kiwi.stamps(whole, found, samples.frame_bytes, path.name)
    notes += without_fix
    if not stamps:
        fault = kiwi.NO_FIX if any(chunk.name == b"kiwi" for chunk in found) else None
        return with_notes([replace(template, clock_fault=fault)], notes)
    return kiwi.recordings(template, kiwi.Blocks(full, stamps, template.start_ns), options, notes)


def _recording(path: Path, options: ReadOptions, form: FmtChunk, samples: Interleaved, hints: Hints) -> StoredCapture:
    title = path.name
    frequency, start_ns = hints.unless_given(options)
    return StoredCapture(
        name=path.stem,
        title=title,
        files=(path,),
        samples=samples,
        sample_rate=float(form.rate),
        center_frequency=frequency,
        start_ns=start_ns,
        receivers=options.receivers,
        notes=tuple(filter(None, [hints.note(title, options)])),
    )


def _format(whole: FileBytes, found: Sequence[Chunk], order: str, title: str) -> FmtChunk:
    chunk = next((candidate for candidate in found if candidate.name == b"fmt "), None)
    size = struct.calcsize(f"{order}{_FMT}")
    if chunk is None or chunk.size < size:
        raise CaptureError(f"{title}: the WAV file is damaged: its `fmt ` chunk is missing or incomplete")
    tag, channels, rate, _, _, bits = struct.unpack(f"{order}{_FMT}", whole.read(chunk.first, size))
    if tag == _EXTENSIBLE and chunk.size >= _SUBFORMAT_AT + 2:
        (tag,) = struct.unpack(f"{order}H", whole.read(chunk.first + _SUBFORMAT_AT, 2))
    name = _TYPES.get((tag, bits))
    packed = bits == _PACKED_BITS
    if name is None or (packed and order == ">"):
        raise CaptureError(
            f"{title}: the WAV format {tag} with {bits} bits is not supported: convert the file to PCM or floating "
            "point"
        )
    if channels == 0 or channels % 2:
        raise CaptureError(
            f"{title}: the file has {channels} channel(s), so it looks like audio; IQ needs two channels (I and Q) "
            "per receiver"
        )
    if rate == 0:
        raise CaptureError(f"{title}: its sample rate is 0")
    suffix = "" if name == "cu8" else "_be" if order == ">" else "_le"
    return FmtChunk(rate, channels // 2, name + suffix, packed)


def _samples(whole: FileBytes, data: Sequence[Chunk], form: FmtChunk) -> Interleaved:
    empty = Interleaved(FileBytes(whole.path, extents=()), form.datatype, form.channels, packed=form.packed)
    # Drop partial samples at the end of a chunk; they would swap I and Q in all later chunks.
    extents = tuple((chunk.first, chunk.size - chunk.size % empty.frame_bytes) for chunk in data)
    return replace(empty, data=FileBytes(whole.path, extents=extents))


def _refuse_sound(samples: Interleaved, title: str) -> None:
    """Raise CaptureError if left and right are equal: that is mono audio, not IQ."""
    with np.errstate(over="ignore", invalid="ignore"):  # 64-bit floats beyond single precision.
        first = samples.decoded(0, min(_LOOKED_AT, samples.length))[0]
    if np.array_equal(first.real, first.imag) and (first != first[0]).any():
        raise CaptureError(
            f"{title}: the left and right channels are identical, so this is audio, not IQ: record the baseband instead"
        )


def _tails(data: Sequence[Chunk], samples: Interleaved, title: str) -> list[str]:
    last, left_bytes = data[-1], sum(chunk.size % samples.frame_bytes for chunk in data)
    notes: list[str] = []
    if left_bytes:
        notes.append(Routine(f"{title}: skipping the last {left_bytes} bytes, which are an incomplete sample"))
    if last.stated is not None and last.stated > last.size:
        notes.append(
            f"{title}: its header says {last.stated} bytes of samples, but the file has {last.size}; reading what the "
            "file has"
        )
    return notes


def _hints(path: Path, auxi: Hints | None) -> Hints:
    """Return the recording parameters from the `auxi` chunk and the file name.

    The chunk has no time zone, and its 32-bit frequency can overflow. The file name is used to resolve both.
    """
    named = hints_of(path)
    if auxi is None or auxi.start_ns is None:
        return named
    frequency, start_ns = auxi.center_frequency, auxi.start_ns
    if named.center_frequency is not None and frequency in (None, named.center_frequency % _WRAPS_AT_HZ):
        frequency = named.center_frequency
    if named.start_ns is not None:
        start_ns -= round((start_ns - named.start_ns) / _ZONE_NS) * _ZONE_NS
    read = replace(auxi, center_frequency=frequency, start_ns=start_ns)
    return auxi if read == auxi else replace(read, where=f"its name and {auxi.where}")


def _auxi(whole: FileBytes, found: Sequence[Chunk]) -> Hints | None:
    chunk = next((candidate for candidate in found if candidate.name == b"auxi" and candidate.size >= _AUXI.size), None)
    if chunk is None:
        return None
    text = whole.read(chunk.first, min(chunk.size, _XML_BYTES)).replace(b"\0", b"")  # UTF-16 or UTF-8.
    if b"<SDR-XML-Root" in text:
        return _console(text.decode("latin-1"))
    fields = _AUXI.unpack(whole.read(chunk.first, _AUXI.size))
    start_ns = _system_time(fields[:8])
    return None if start_ns is None else Hints("its `auxi` chunk", None, float(fields[16]) or None, start_ns)


def _console(xml: str) -> Hints:
    stated = dict(re.findall(r'(\w{1,32})="([^"]{0,64})"', xml))
    frequency, seconds = (stated.get(name, "") for name in ("RadioCenterFreq", "UTCSeconds"))
    start_ns = int(seconds) * 1000 * MILLISECOND_NS if seconds.isdecimal() else None
    if start_ns is None and (
        time := re.fullmatch(r"(\d\d)-(\d\d)-(\d{4}) (\d\d):(\d\d):(\d\d)", stated.get("CurrentTimeUTC", ""))
    ):
        day, month, year, *clock = map(int, time.groups())
        start_ns = _system_time((year, month, 0, day, *clock, 0))
    return Hints("its `auxi` chunk", None, float(frequency) if frequency.isdecimal() else None, start_ns)


def _system_time(fields: Sequence[int]) -> int | None:
    """Convert a Windows SYSTEMTIME to Unix nanoseconds, or return None if it is invalid.

    The fields are year, month, weekday, day, hour, minute, second and millisecond.
    """
    year, month, _, day, hour, minute, second, millisecond = fields
    try:
        whole = datetime(year, month, day, hour, minute, second, tzinfo=UTC)
    except ValueError:
        return None
    return (round((whole - _EPOCH).total_seconds()) * 1000 + millisecond) * MILLISECOND_NS
