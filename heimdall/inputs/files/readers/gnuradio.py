"""Recordings of GNU Radio's File Meta Sink: segments of samples, whose headers are inline or in `FILE.hdr`.

A header is two serialised dictionaries of polymorphic types (PMT), big-endian: the fields below, then stream tags such
as `rx_freq`.

| field                  | value                                                      |
|------------------------|------------------------------------------------------------|
| `rx_rate`              | sample rate, hertz                                         |
| `rx_time`              | whole and fractional seconds of the first sample; 0 = none |
| `type`, `cplx`, `size` | type of a component, whether it is IQ, bytes of an item    |
| `strt`, `bytes`        | bytes of the header, and of the samples after it           |

Sources: `file_meta_sink.h`, `file_meta_sink_impl.cc` and `pmt_serial_tags.h` in https://github.com/gnuradio/gnuradio
"""

import math
import struct
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from fractions import Fraction
from itertools import pairwise
from pathlib import Path
from typing import Any, Final

from heimdall.errors import CaptureError, option
from heimdall.errors.message import Message
from heimdall.inputs.files.readers.hints import hints_of
from heimdall.inputs.files.readers.integers import raised, unused_bits
from heimdall.inputs.files.readers.magic import is_gnuradio
from heimdall.inputs.files.reading import ReadOptions, file_or_option, given_datatype
from heimdall.inputs.files.recording import StoredCapture, is_same_instant, with_notes
from heimdall.inputs.files.samples import FileBytes, Interleaved, whole_file
from heimdall.inputs.job.iq import sample_bytes
from heimdall.wire.time import NANOSECONDS

_TYPES: Final = {0: "ci8", 1: "ci16_le", 2: "ci32_le", 3: "ci32_le", 5: "cf32_le", 6: "cf64_le"}
_CONSTANTS: Final = {0x00: True, 0x01: False, 0x06: None}
_NUMBERS: Final = {0x03: ">i", 0x04: ">d", 0x05: ">2d", 0x0B: ">Q", 0x0D: ">q"}
_SYMBOL: Final = 0x02
_PAIRS: Final = (0x07, 0x09)
_SEQUENCES: Final = (0x08, 0x0C)
_FIELDS_BYTES: Final = 4096
_TAGS_BYTES: Final = 1 << 20
"""Maximum number of bytes to read from a header. Tags beyond this are ignored."""
_FREQUENCY_TAG: Final = b"\x07\x02\x00\x07rx_freq"
_DEFAULT_SEGMENT_ITEMS: Final = 1_000_000
_LONGEST_DELAY_ITEMS: Final = 4096
"""Largest assumed delay of a stream tag, in samples. A filter delays tags by half its number of taps."""
_CALENDAR_NS: Final = 10 * 365 * 86_400 * NANOSECONDS
"""Threshold above which a header's `rx_time` is taken as Unix time.

A smaller value is the time since the receiver or GNU Radio's file sink was started.
"""
_LARGEST_DECIMATION: Final = 1000
_SAME_RATE: Final = 1e-6
_MAX_SEGMENTS: Final = 1_000_000
_DAMAGED: Final = (ValueError, TypeError, LookupError, OverflowError, RecursionError, struct.error)


@dataclass(frozen=True, slots=True)
class _Segment:
    """One segment of a recording: its header fields, and the byte range of its samples."""

    datatype: str
    item_bytes: int
    rate: float
    frequency: float | None
    time_ns: int
    first: int
    size: int

    @property
    def items(self) -> int:
        return self.size // self.item_bytes

    @property
    def duration_ns(self) -> float:
        return self.size / self.item_bytes / self.rate * NANOSECONDS


def header_file(path: Path) -> Path:
    """Return the path where a recording's detached headers would be."""
    return path.with_name(path.name + ".hdr")


def has_headers(path: Path) -> bool:
    """Return whether a file has GNU Radio headers, either inline or detached."""
    return is_gnuradio(whole_file(path)) or (header_file(path).is_file() and is_gnuradio(whole_file(header_file(path))))


def open_gnuradio(path: Path, options: ReadOptions) -> list[StoredCapture]:
    """Open a GNU Radio recording. Each gap, or change of rate or frequency, starts a new capture.

    Raises:
        CaptureError: a header is damaged or contradicts the options, or the samples are not IQ.
    """
    if path.suffix == ".hdr" and path.with_suffix("").is_file():
        path = path.with_suffix("")
    title, data = path.name, whole_file(path)
    headers = data if is_gnuradio(data) else whole_file(header_file(path))
    segments = [segment for segment in _segments(headers, data) if segment.items]
    if not segments:
        raise CaptureError(f"{title}: it contains no samples")
    segments, rate_note = _at_counted_rate(segments, options.sample_rate)
    runs = _runs(_with_late_tags(segments))
    hints, first_ns = hints_of(path), runs[0][0].time_ns
    frequency, start_ns = replace(hints, start_ns=first_ns or hints.start_ns).unless_given(options)
    captures = []
    for index, run in enumerate(runs):
        head = run[0]
        file_or_option(title, "the datatype in its header", head.datatype, option.DATATYPE, given_datatype(options))
        extents = [(segment.first, segment.size - segment.size % segment.item_bytes) for segment in run]
        samples = Interleaved(data.select(extents), head.datatype, _channels(head, options, title))
        captures.append(
            StoredCapture(
                name=f"{path.stem}.{index}" if len(runs) > 1 else path.stem,
                title=title,
                files=(path,),
                samples=raised(samples, options, title),
                sample_rate=options.sample_rate or head.rate,  # The header's is only as right as the flow graph's.
                center_frequency=options.center_frequency or head.frequency or frequency,
                start_ns=None if start_ns is None else start_ns + head.time_ns - first_ns,
                receivers=options.receivers,
                index=index,
                notes=tuple(filter(None, [unused_bits(samples, title, options)])),
            )
        )
    return with_notes(captures, [Message(f"{title}: ", rate_note)])


def _with_late_tags(segments: list[_Segment]) -> list[_Segment]:
    """Extend the first frequency and time tags back to the start of the recording, since filters delay tags."""
    tuned = next((index for index, segment in enumerate(segments) if segment.frequency is not None), 0)
    segments = [
        *(replace(segment, frequency=segments[tuned].frequency) for segment in segments[:tuned]),
        *segments[tuned:],
    ]
    if segments[0].time_ns:
        return segments
    dated = next((index for index, segment in enumerate(segments) if segment.time_ns > _CALENDAR_NS), None)
    if dated is None:
        # A receiver that counts from its start cannot be told from the sink's own count, except right at the start.
        first, *others = segments
        if not (others and others[0].time_ns and first.items <= min(_LONGEST_DELAY_ITEMS, others[0].items - 1)):
            return segments
        dated = 1
    tagged, time_ns = segments[dated], 0.0
    earlier = []
    for segment in reversed(segments[:dated]):
        time_ns -= replace(segment, rate=tagged.rate).duration_ns
        earlier.append(replace(segment, rate=tagged.rate, time_ns=tagged.time_ns + round(time_ns)))
    return [*reversed(earlier), *segments[dated:]]


def _at_counted_rate(segments: list[_Segment], given: float | None) -> tuple[list[_Segment], str]:
    """Correct the header's sample rate if the timestamps contradict it. Return the segments and a user message.

    GNU Radio's File Meta Sink always applies its `relative_rate` setting when it computes timestamps. It applies the
    setting to the header's sample rate only if that rate came from a stream tag, so the two can disagree.
    """
    stated, full = segments[0].rate, max(segment.items for segment in segments)
    note = f"GNU Radio's header states {stated:.12g} S/s"
    rates = [
        full * NANOSECONDS / (later.time_ns - earlier.time_ns)
        for earlier, later in pairwise(segments)
        if earlier.items == full and later.time_ns > earlier.time_ns
    ]
    # Times are whole nanoseconds.
    tolerance = max(_SAME_RATE, 2 * max(rates, default=0.0) / full / NANOSECONDS)
    steady = rates and all(math.isclose(rate, rates[0], rel_tol=tolerance) for rate in rates)
    if (
        steady
        and all(segment.rate == stated for segment in segments)
        and not math.isclose(rates[0], stated, rel_tol=tolerance)
    ):
        simple = float(Fraction(rates[0] / stated).limit_denominator(_LARGEST_DECIMATION) * Fraction(stated))
        counted = simple if math.isclose(simple, rates[0], rel_tol=tolerance) else rates[0]
        note += f", but its timestamps imply {counted:.9g} S/s, as happens when relative_rate is set"
        # Bursts at regular times look the same; but they have time tags, and a length of their own.
        untagged = not segments[0].time_ns and segments[0].items == full
        evident = untagged or full == _DEFAULT_SEGMENT_ITEMS
        if evident or (given is not None and math.isclose(given, counted, rel_tol=tolerance)):
            segments = [replace(segment, rate=counted) for segment in segments]
        if given is None:
            advice = (
                ". Using the rate from the timestamps; if it is wrong, give "
                if evident
                else ". If the recording has no gaps, give the rate from the timestamps with "
            )
            note = Message(note, advice, option.RATE)
    return segments, note if given in (None, stated) else Message(note, "; using ", option.RATE, " instead")


def _channels(segment: _Segment, options: ReadOptions, title: str) -> int:
    """Return the number of channels in a recording.

    GNU Radio can store a vector of samples per item. Its elements are accepted as channels only if the user specified
    that many channels or receivers.
    """
    width, rest = divmod(segment.item_bytes, sample_bytes(segment.datatype))
    if rest or width != (options.channels or (len(options.receivers) if width > 1 else 1)):
        raise CaptureError(
            Message(
                f"{title}: each item has {segment.item_bytes} bytes, or {width} samples of {segment.datatype}; if "
                "these are channels, give ",
                option.CHANNELS.set_to(width),
            )
        )
    return width


def _segments(headers: FileBytes, data: FileBytes) -> Iterator[_Segment]:
    at = end = 0
    for _ in range(_MAX_SEGMENTS):
        if at >= headers.size or end >= data.size:
            return
        try:
            fields = _header(headers.part(at, _TAGS_BYTES))
            segment = _segment(fields, at + fields["strt"] if headers is data else end, data.size)
        except _DAMAGED:
            raise CaptureError(f"{headers.path.name}: GNU Radio's header at byte {at} is damaged") from None
        if not fields.get("cplx"):
            raise CaptureError(f"{data.path.name}: its header says that the samples are real-valued, not IQ")
        at += fields["strt"] + (segment.size if headers is data else 0)
        # The size is written when a segment ends; after a crash, the last one has none.
        if not segment.size and not is_gnuradio(headers.part(at, headers.size - at)):
            yield replace(segment, size=max(0, data.size - segment.first))
            return
        end = segment.first + segment.size
        yield segment
    raise CaptureError(f"{headers.path.name}: more than {_MAX_SEGMENTS} segments")


def _segment(fields: dict[str, Any], first: int, file_bytes: int) -> _Segment:
    seconds, fraction = fields["rx_time"]
    if not all(isinstance(fields[name], int) for name in ("strt", "size", "bytes")):
        raise TypeError
    if min(fields["strt"], fields["size"], fields["bytes"] + 1) < 1 or not 1e-3 <= fields["rx_rate"] <= 1e12:  # noqa: PLR2004 - as in SigMF
        raise ValueError
    frequency = fields.get("rx_freq")
    return _Segment(
        datatype=_TYPES[fields["type"]],
        item_bytes=fields["size"],
        rate=float(fields["rx_rate"]),
        frequency=float(frequency) if isinstance(frequency, int | float) else None,
        time_ns=int(seconds) * NANOSECONDS + round(float(fraction) * NANOSECONDS),
        first=first,
        size=max(0, min(fields["bytes"], file_bytes - first)),
    )


def _runs(segments: Sequence[_Segment]) -> list[list[_Segment]]:
    """Group a file's segments into sequences without gaps.

    When a stream tag starts a new segment, GNU Radio repeats the previous segment's timestamp. That timestamp and later
    ones are then too early, which must not be mistaken for a gap.
    """
    runs: list[list[_Segment]] = []
    lag_ns = 0.0
    for index, segment in enumerate(segments):
        before = segments[max(0, index - 1)]
        repeated = index > 0 and segment.time_ns == before.time_ns
        counted = index > 0 and is_same_instant(segment.time_ns - before.time_ns - before.duration_ns, segment.rate)
        confirmed = index > 0 and is_same_instant(
            segment.time_ns - before.time_ns - before.duration_ns - lag_ns, segment.rate
        )
        lag_ns = lag_ns + before.duration_ns if repeated else lag_ns if counted else 0.0
        alike = replace(segment, time_ns=0, first=0, size=0) == replace(before, time_ns=0, first=0, size=0)
        if alike and (repeated or counted or confirmed):
            runs[-1].append(segment)
        else:
            runs.append([replace(segment, time_ns=segment.time_ns + round(lag_ns))])
    return runs


def _header(header: FileBytes) -> dict[str, Any]:
    fields, at = _dictionary(header.read(0, min(_FIELDS_BYTES, header.size)), 0)
    tags = header.read(at, max(0, min(fields["strt"], header.size) - at))
    with suppress(*_DAMAGED):
        return _dictionary(tags, 0)[0] | fields
    with suppress(*_DAMAGED):  # Tags may hold any type, such as vectors; the one that matters is found by its name.
        return {"rx_freq": _value(tags, tags.index(_FREQUENCY_TAG) + len(_FREQUENCY_TAG))[0]} | fields
    return fields


def _dictionary(content: bytes, at: int) -> tuple[dict[str, Any], int]:
    """Parse a serialised PMT dictionary at offset `at`. Return the dictionary and the offset of its end."""
    rest, at = _value(content, at)
    fields = {}
    while rest is not None:
        (key, value), rest = rest
        fields[key] = value
    return fields, at


def _value(content: bytes, at: int) -> tuple[Any, int]:
    tag, at = content[at], at + 1
    if tag in _CONSTANTS:
        return _CONSTANTS[tag], at
    if tag in _NUMBERS:
        return struct.unpack_from(_NUMBERS[tag], content, at)[0], at + struct.calcsize(_NUMBERS[tag])
    if tag == _SYMBOL:
        end = at + 2 + int.from_bytes(content[at : at + 2])
        return content[at + 2 : end].decode(errors="replace"), end
    if tag not in (*_PAIRS, *_SEQUENCES):
        raise ValueError(tag)
    count, at = (2, at) if tag in _PAIRS else (int.from_bytes(content[at : at + 4]), at + 4)
    items = []
    for _ in range(count):
        item, at = _value(content, at)
        items.append(item)
    return tuple(items), at
