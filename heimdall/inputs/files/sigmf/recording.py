"""Read SigMF recordings from disk.

A recording may contain bytes that are not samples (`core:header_bytes`, `core:trailing_bytes`), refer to another
dataset file, number its samples from `core:offset`, and hold several captures. Consecutive captures are merged if
nothing changes and there is no gap between them.

A job normally contains a single capture. The exception is a file that lists sample ranges to locate
(`heimdall:samples`), since these count from the start of the recording across all captures.
"""

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from pathlib import Path
from typing import Any, Final

from pydantic import JsonValue

from heimdall.errors import CaptureError, option
from heimdall.errors.message import Message
from heimdall.inputs.files.notes import Routine
from heimdall.inputs.files.readers.integers import raised, unused_bits
from heimdall.inputs.files.readers.magic import WAVE, starts_with
from heimdall.inputs.files.reading import (
    ReadOptions,
    band_offsets,
    contradicted,
    file_or_option,
    given_datatype,
    given_start_ns,
)
from heimdall.inputs.files.recording import StoredCapture, is_same_instant, with_notes
from heimdall.inputs.files.samples import Bytes, FileBytes, Interleaved, whole_file
from heimdall.inputs.files.sidecars import below, missing, sibling
from heimdall.inputs.files.sigmf.metadata import DATA_SUFFIX, META_SUFFIX, CaptureOnDisk, GlobalOnDisk, MetadataOnDisk
from heimdall.inputs.job.iq import normal_datatype
from heimdall.inputs.text.documents import read_as, read_place
from heimdall.inputs.text.instants import read_instant
from heimdall.wire.geo import Receiver
from heimdall.wire.text import printable
from heimdall.wire.time import NANOSECONDS
from heimdall.wire.transmitter import Transmitter

_LONGEST_ID: Final = 64
_SDRANGEL_BITS: Final = 24
ALWAYS_VERIFIED_BYTES: Final = 64 * 1024 * 1024
"""Largest file whose hash is always checked, which takes a fraction of a second. Larger files need `--verify`."""
_CHUNK: Final = 1024 * 1024
_EDIT: Final = f"correct that field of the {META_SUFFIX} file in a text editor"


@dataclass(frozen=True, slots=True)
class SigmfPair:
    """The metadata and the dataset of a recording.

    Attributes:
        name: base name of the files.
        where: the metadata file, for messages.
        data: the entire dataset.
        files: the files that contain both.
    """

    name: str
    where: str
    document: MetadataOnDisk
    data: Bytes
    files: tuple[Path, ...]


def open_sigmf(path: Path, options: ReadOptions, *, separate: bool = False) -> list[StoredCapture]:
    """Open a SigMF recording, given its metadata or data file. See `captures_of` for the arguments.

    Raises:
        CaptureError: a file is missing or not valid; the message names the file and the field.
    """
    meta = sibling(path, META_SUFFIX)
    if not meta.is_file():
        raise CaptureError(
            f"{meta}: no such file; a SigMF recording needs a {META_SUFFIX} file and a {DATA_SUFFIX} file in the same "
            "folder"
        )
    document = read_as(MetadataOnDisk, meta)
    data = _dataset(meta, document.global_)
    return captures_of(
        SigmfPair(meta.stem, str(meta), document, whole_file(data), (meta, data)), options, separate=separate
    )


def dataset_path(meta: Path, info: GlobalOnDisk) -> Path:
    """Return the path of the dataset that a metadata file refers to.

    Raises:
        CaptureError: the path leads out of the metadata's folder.
    """
    if info.dataset:
        return below(meta, info.dataset, f"{meta}: core:dataset")
    return sibling(meta, DATA_SUFFIX)


def captures_of(found: SigmfPair, options: ReadOptions, *, separate: bool = False) -> list[StoredCapture]:
    """Return the non-empty captures of a SigMF recording.

    If the metadata list sample ranges to locate, all captures are merged into one.

    Args:
        options: information that the file lacks.
        separate: keep the captures separate even if the metadata list sample ranges.

    Raises:
        CaptureError: the metadata are not valid, or no capture contains samples.
    """
    if found.document.global_.samples and not separate:
        found = _joined(found)
    info, where = found.document.global_, found.where
    datatype, assumed = normal_datatype(info.datatype, f"{where}: core:datatype")
    file_or_option(where, "core:datatype", datatype, option.DATATYPE, given_datatype(options), remedy=_EDIT)
    file_or_option(where, "core:num_channels", info.num_channels, option.CHANNELS, options.channels, remedy=_EDIT)
    rate = file_or_option(where, "core:sample_rate", info.sample_rate, option.RATE, options.sample_rate, remedy=_EDIT)
    if rate is None:
        raise CaptureError(Message(f"{where}: core:sample_rate is missing: give ", option.RATE))
    if starts_with(found.data, WAVE) and not any(capture.header_bytes for capture in found.document.captures):
        raise CaptureError(
            f"{where}: its dataset starts with a WAV header: state the header's size in core:header_bytes"
        )
    whole = Interleaved(found.data, datatype, info.num_channels)
    parts, notes = _extents(found, whole)
    if not parts:
        raise CaptureError("; ".join([f"{where}: no capture contains samples", *notes]))
    checked = check_hash(found.data, info.sha512, f"{where}: core:sha512", verify=options.verify)
    runs = _runs(_timed(parts, options, rate, where), rate, options.capture)
    bands = found.document.bands_hz()
    recordings = [_with_band(_capture(found, options, whole, rate, run), bands, run) for run in runs]
    spans = found.document.signal_spans()
    recordings = [_with_marks(recording, spans, run) for recording, run in zip(recordings, runs, strict=True)]
    return with_notes(recordings, [*notes, *filter(None, [assumed, checked, unused_bits(whole, found.name, options)])])


def _dataset(meta: Path, info: GlobalOnDisk) -> Path:
    if info.metadata_only:
        raise CaptureError(f"{meta}: this recording has no samples (core:metadata_only is set)")
    data = dataset_path(meta, info)
    if not data.is_file():
        raise CaptureError(f"{data}: {missing(data)}; {meta.name} refers to it for the samples")
    return data


def _joined(found: SigmfPair) -> SigmfPair:
    """Merge all captures into one, with the frequency and time of the first."""
    first, *others = found.document.segments
    shared = (first.frequency, first.geolocation, 0)
    if any((other.frequency, other.geolocation, other.header_bytes) != shared for other in others):
        raise CaptureError(
            f"{found.where}: heimdall:samples cannot be used if the captures differ in core:frequency or "
            "core:geolocation, or have core:header_bytes between them: store each capture as a recording of its own"
        )
    return replace(found, document=found.document.model_copy(update={"captures": [first]}))


@dataclass(frozen=True, slots=True)
class _Part:
    """The samples of one capture."""

    index: int
    capture: CaptureOnDisk
    extent: tuple[int, int]
    """The capture's byte offset and size in the dataset."""
    length: int
    after: int
    """The capture's start, in samples since the first capture began, including any lost samples."""
    start_ns: int | None = None


def _extents(found: SigmfPair, whole: Interleaved) -> tuple[list[_Part], list[str]]:
    """Find the byte range of each SigMF capture segment in the data file.

    Messages for the user about empty segments and unused bytes are returned too.
    """
    info, captures = found.document.global_, found.document.segments
    frame = whole.frame_bytes
    usable = whole.data.size - sum(capture.header_bytes for capture in captures) - info.trailing_bytes
    total = max(0, usable) // frame
    starts = [capture.sample_start - found.document.offset for capture in captures]
    ends = [min(total, end) for end in [*starts[1:], total]]
    parts, notes, headers, lost = [], [], 0, 0
    origin = _index_lead(captures[0]) or 0
    for index, (capture, start, end) in enumerate(zip(captures, starts, ends, strict=True)):
        headers += capture.header_bytes
        lost = lost if (lead := _index_lead(capture)) is None else lead - origin
        if 0 <= start < end:
            extent = (headers + start * frame, (end - start) * frame)
            parts.append(_Part(index, capture, extent, end - start, start - starts[0] + lost))
        else:
            notes.append(
                f"{found.where}: skipping capture {index}, which contains no samples: it starts at sample {start} and "
                f"ends at {end}, and the file has {total} samples of {info.num_channels} channel(s) of "
                f"{whole.datatype}"
            )
    if usable > 0 and usable % frame:
        notes.append(f"{found.where}: skipping the last {usable % frame} bytes, which are an incomplete sample")
    return parts, notes


def _index_lead(capture: CaptureOnDisk) -> int | None:
    """Return how far the receiver's sample counter is ahead of the position in the file, or None if unknown."""
    return None if capture.global_index is None else capture.global_index - capture.sample_start


def _timed(parts: Sequence[_Part], options: ReadOptions, rate: float, where: str) -> list[_Part]:
    """Work out each capture's start time, and inherit a missing frequency or position from the previous capture."""
    timed: list[_Part] = []
    dated: _Part | None = None
    for part in parts:
        capture = part.capture
        start_ns = _start_ns(f"{where}: captures/{part.index}", capture, options, part.after / rate)
        if timed:
            before = timed[-1].capture
            kept = {
                name: getattr(before, name) for name in ("frequency", "geolocation") if getattr(capture, name) is None
            }
            capture = capture.model_copy(update=kept)
            if capture.frequency != before.frequency and capture.global_index is None:
                dated = None  # Retuning takes an unknown time.
        if start_ns is not None:
            dated = replace(part, start_ns=start_ns)
        elif dated is not None and dated.start_ns is not None:
            start_ns = dated.start_ns + round((part.after - dated.after) * NANOSECONDS / rate)
        timed.append(replace(part, capture=capture, start_ns=start_ns))
    return timed


def _runs(parts: Sequence[_Part], rate: float, chosen: int | None) -> list[list[_Part]]:
    """Group SigMF capture segments into sequences without gaps. Segment number `chosen` always starts a new group."""
    runs: list[list[_Part]] = []
    for part in parts:
        if runs and part.index != chosen and _continues(runs[-1][0], runs[-1][-1], part, rate):
            runs[-1].append(part)
        else:
            runs.append([part])
    return runs


def _continues(first: _Part, last: _Part, part: _Part, rate: float) -> bool:
    earlier, later = first.capture, part.capture
    if (earlier.frequency, earlier.geolocation) != (later.frequency, later.geolocation):
        return False
    if any((earlier.model_extra or {}).get(name) != value for name, value in (later.model_extra or {}).items()):
        return False
    if part.after != last.after + last.length:
        return False
    if first.start_ns is None or part.start_ns is None:
        return first.start_ns is part.start_ns
    return is_same_instant(part.start_ns - first.start_ns - (part.after - first.after) * NANOSECONDS / rate, rate)


def _capture(
    found: SigmfPair, options: ReadOptions, whole: Interleaved, rate: float, run: Sequence[_Part]
) -> StoredCapture:
    part, stored = run[0], max(1, len(found.document.captures))
    info, capture, where = found.document.global_, part.capture, f"{found.where}: captures/{part.index}"
    receivers, notes = _receivers(found, capture, where)
    samples = replace(whole, data=whole.data.select(member.extent for member in run))
    numbers = f"{part.index}-{run[-1].index}" if len(run) > 1 else str(part.index)
    return StoredCapture(
        name=found.name if len(run) == stored else f"{found.name}.{numbers}",
        title=found.name,
        files=found.files,
        samples=raised(samples, _with_stated_bits(options, info, samples.datatype), found.where),
        sample_rate=rate,
        center_frequency=file_or_option(
            where, "core:frequency", capture.frequency, option.FREQUENCY, options.center_frequency, remedy=_EDIT
        ),
        start_ns=part.start_ns,
        receivers=options.receivers or receivers,
        own_receivers=receivers,
        transmitter=info.transmitter,
        windows=(info.samples or ()) if len(run) == stored else (),
        description=info.description,
        index=part.index,
        notes=tuple(notes),
    )


def _with_stated_bits(options: ReadOptions, info: GlobalOnDisk, datatype: str) -> ReadOptions:
    """Set the bit depth to 24 for SDRangel recordings, which use only the lower bits of `ci32`."""
    stated = info.description.get("sdrangel:rx_bits")
    if options.bits is None and datatype.startswith("ci32") and stated == _SDRANGEL_BITS:
        return replace(options, bits=_SDRANGEL_BITS)
    return options


def _with_band(
    recording: StoredCapture, bands: Sequence[tuple[float, float, float, float]], run: Sequence[_Part]
) -> StoredCapture:
    """Take the signal's band from the capture's annotations, if they all mark one signal."""
    first, stated = run[0].capture.sample_start, recording.transmitter or Transmitter()
    edges = {(low, high) for start, end, low, high in bands if start < first + recording.length and first < end}
    marked = [
        band
        for edges_hz in edges
        if (band := band_offsets(edges_hz, recording.center_frequency, recording.sample_rate))
    ]
    if not marked or stated.band_hz is not None:
        return recording
    lows, highs = zip(*marked, strict=True)
    if max(lows) >= min(highs):
        note = Message(f"{recording.title}: its annotations mark several bands; choose one with ", option.BAND)
        return replace(recording, notes=(*recording.notes, note))
    return replace(recording, transmitter=stated.model_copy(update={"band_hz": (min(lows), max(highs))}))


def _with_marks(recording: StoredCapture, spans: Sequence[tuple[float, float]], run: Sequence[_Part]) -> StoredCapture:
    """Keep the parts of the capture that annotations mark, in seconds from its start."""
    first, rate = run[0].capture.sample_start, recording.sample_rate
    clipped = ((max(start - first, 0), min(end - first, recording.length)) for start, end in spans)
    return replace(recording, marked_s=tuple((start / rate, end / rate) for start, end in clipped if start < end))


def _start_ns(where: str, capture: CaptureOnDisk, options: ReadOptions, after_s: float) -> int | None:
    given_ns = given_start_ns(options)
    if given_ns is not None:
        given_ns += round(after_s * NANOSECONDS)
    field = f"{where}/core:datetime"
    own_ns = None if capture.datetime is None else read_instant(capture.datetime, field)
    if given_ns not in (None, own_ns) and own_ns is not None:
        raise contradicted(f"{field} is {capture.datetime}", option.TIME, options.capture_time, _EDIT)
    return given_ns if own_ns is None else own_ns


def _receivers(found: SigmfPair, capture: CaptureOnDisk, where: str) -> tuple[tuple[Receiver, ...], Sequence[str]]:
    info = found.document.global_
    if info.receivers is not None:
        return tuple(info.receivers), ()
    own: JsonValue = capture.geolocation
    value = info.geolocation if own is None else own
    if value is None:
        return (), ()
    place = read_place(value, f"{found.where if own is None else where}: core:geolocation")
    if info.num_channels != 1:
        return (), ()
    return (Receiver(id=receiver_id(found.name), geolocation=place.point),), place.notes


def receiver_id(name: str) -> str:
    """Derive a receiver id from a file name."""
    return printable(name)[:_LONGEST_ID] or "receiver"


def check_hash(data: Bytes, expected: Any, where: str, *, verify: bool) -> str | None:
    """Compare data with its hash.

    Args:
        data: everything that the hash covers.
        expected: the hash in the metadata; None if there is none.
        where: file and field, for messages.
        verify: check data of any size, and raise an error if the hash differs.

    Returns:
        A message for the user; None if the hash matches.

    Raises:
        CaptureError: the hash differs and `verify` is set.
    """
    if expected is None:
        return f"{where} is missing, so the data cannot be verified" if verify else None
    if not verify and data.size > ALWAYS_VERIFIED_BYTES:
        return Routine(
            f"{where}: not checked, because the data has {data.size / 2**20:.0f} MiB; to check it, give ", option.VERIFY
        )
    digest = _known_sha512(data, data.changed_ns()) if isinstance(data, FileBytes) else _sha512(data)
    if isinstance(expected, str) and digest == expected.strip().lower():
        return None
    what = data.path if isinstance(data, FileBytes) else "the dataset"
    wrong = f"{where}: the stored hash does not match {what}, so that file was changed or damaged"
    if verify:
        raise CaptureError(wrong)
    return wrong


@lru_cache(maxsize=4096)  # Watched folders are checked twice a second.
def _known_sha512(data: FileBytes, changed_ns: int) -> str:  # noqa: ARG001 - part of the key
    return _sha512(data)


def _sha512(data: Bytes) -> str:
    digest = hashlib.sha512()
    for first in range(0, data.size, _CHUNK):
        digest.update(data.read(first, min(_CHUNK, data.size - first)))
    return digest.hexdigest()
