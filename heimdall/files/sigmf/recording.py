"""Read SigMF recordings from disk.

A file may contain bytes that are not samples (`core:header_bytes`, `core:trailing_bytes`), name another dataset, number
its samples from `core:offset`, and hold several captures. A job contains the samples of one capture only, unless the
file lists samples to locate (`heimdall:samples`): these count from the start of the recording, across its captures.
"""

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from pathlib import Path
from typing import Any, Final

from pydantic import JsonValue

from heimdall.errors import CaptureError
from heimdall.files.documents import read_as, read_place
from heimdall.files.readers.integers import raised, unused_bits
from heimdall.files.readers.magic import WAVE, starts_with
from heimdall.files.reading import ReadOptions, file_or_option, given_datatype, read_instant
from heimdall.files.recording import StoredRecording, with_notes
from heimdall.files.samples import FileBytes, Interleaved, whole_file
from heimdall.files.sidecars import below, is_file, missing, sibling
from heimdall.files.sigmf.metadata import DATA_SUFFIX, META_SUFFIX, CaptureOnDisk, GlobalOnDisk, MetadataOnDisk
from heimdall.iq import normal_datatype
from heimdall.wire.geo import Receiver
from heimdall.wire.text import printable
from heimdall.wire.time import NANOSECONDS

_LONGEST_ID: Final = 64
ALWAYS_VERIFIED_BYTES: Final = 64 * 1024 * 1024
"""Files up to this size are always checked, because that takes a fraction of a second; larger ones with `--verify`."""
_CHUNK: Final = 1024 * 1024


@dataclass(frozen=True, slots=True)
class SigmfPair:
    """The metadata and the dataset of a recording.

    Attributes:
        name: base name of the files.
        where: the metadata file, for messages.
        document: the metadata.
        data: the entire dataset.
        files: the files that contain both.
    """

    name: str
    where: str
    document: MetadataOnDisk
    data: FileBytes
    files: tuple[Path, ...]


def open_sigmf(path: Path, options: ReadOptions, *, separate: bool = False) -> list[StoredRecording]:
    """Open a recording, given either of its files; arguments and result are those of `captures_of`.

    Raises:
        CaptureError: a file is missing or not valid; the message names the file and the field.
    """
    meta = sibling(path, META_SUFFIX)
    if not is_file(meta):
        raise CaptureError(f"{meta}: no such file; a SigMF recording is {META_SUFFIX} and {DATA_SUFFIX} side by side")
    document = read_as(MetadataOnDisk, meta)
    data = _dataset(meta, document.global_)
    return captures_of(
        SigmfPair(meta.stem, str(meta), document, whole_file(data), (meta, data)), options, separate=separate
    )


def dataset_path(meta: Path, info: GlobalOnDisk) -> Path:
    """The dataset's path according to the metadata.

    Raises:
        CaptureError: the path leads out of the metadata's folder.
    """
    if info.dataset:
        return below(meta, info.dataset, f"{meta}: core:dataset")
    return sibling(meta, DATA_SUFFIX)


def captures_of(found: SigmfPair, options: ReadOptions, *, separate: bool = False) -> list[StoredRecording]:
    """Make a recording of each capture that holds samples, or one of all if the file lists samples to locate.

    Args:
        found: the recording.
        options: what the file itself does not say.
        separate: make a recording of each capture in any case.

    Raises:
        CaptureError: the metadata are not valid, or no capture contains samples.
    """
    if found.document.global_.samples and not separate:
        found = _joined(found)
    info, where = found.document.global_, found.where
    datatype, assumed = normal_datatype(info.datatype, f"{where}: core:datatype")
    file_or_option(where, "core:datatype", datatype, "--datatype", given_datatype(options))
    file_or_option(where, "core:num_channels", info.num_channels, "--channels", options.channels)
    rate = file_or_option(where, "core:sample_rate", info.sample_rate, "--rate", options.sample_rate)
    if rate is None:
        raise CaptureError(f"{where}: core:sample_rate is missing: give --rate")
    if starts_with(found.data, WAVE) and not any(one.header_bytes for one in found.document.captures):
        raise CaptureError(f"{where}: its dataset is a WAV file with a header: core:header_bytes is missing")
    whole = Interleaved(found.data, datatype, info.num_channels)
    parts, notes = _extents(found, whole)
    if not parts:
        raise CaptureError("; ".join([f"{where}: no capture contains samples", *notes]))
    checked = check_hash(found.data, info.sha512, f"{where}: core:sha512", verify=options.verify)
    several = len(found.document.captures) > 1
    recordings = [_capture(found, options, rate, several=several, part=part) for part in parts]
    return with_notes(recordings, [*notes, *filter(None, [assumed, checked, unused_bits(whole, found.name, options)])])


def _dataset(meta: Path, info: GlobalOnDisk) -> Path:
    if info.metadata_only:
        raise CaptureError(f"{meta}: core:metadata_only: this recording was published without its samples")
    data = dataset_path(meta, info)
    if not is_file(data):
        raise CaptureError(f"{data}: {missing(data)}; {meta.name} says the samples are there")
    return data


def _joined(found: SigmfPair) -> SigmfPair:
    """Take all captures for one, which has the frequency and time of the first."""
    first, *others = found.document.captures or [CaptureOnDisk.model_validate({})]
    shared = (first.frequency, first.geolocation, 0)
    if any((one.frequency, one.geolocation, one.header_bytes) != shared for one in others):
        raise CaptureError(
            f"{found.where}: heimdall:samples needs captures with one core:frequency and core:geolocation, and without "
            "core:header_bytes between them: store each capture as a recording of its own"
        )
    return replace(found, document=found.document.model_copy(update={"captures": [first]}))


@dataclass(frozen=True, slots=True)
class _Part:
    """The samples of one capture."""

    index: int
    capture: CaptureOnDisk
    samples: Interleaved
    after: int
    """Samples since the start of the first capture."""


def _extents(found: SigmfPair, whole: Interleaved) -> tuple[list[_Part], list[str]]:
    """Divide the dataset among the captures; also returns notes about empty captures and unused bytes."""
    info, captures = found.document.global_, found.document.captures or [CaptureOnDisk.model_validate({})]
    frame = whole.frame_bytes
    usable = whole.data.size - sum(one.header_bytes for one in captures) - info.trailing_bytes
    total = max(0, usable) // frame
    starts = [one.sample_start - info.offset for one in captures]
    ends = [min(total, end) for end in [*starts[1:], total]]
    parts, notes, headers = [], [], 0
    for index, (capture, start, end) in enumerate(zip(captures, starts, ends, strict=True)):
        headers += capture.header_bytes
        if 0 <= start < end:
            data = found.data.part(headers + start * frame, (end - start) * frame)
            parts.append(_Part(index, capture, replace(whole, data=data), start - starts[0]))
        else:
            notes.append(
                f"{found.where}: capture {index} contains no samples: it begins at {start}, the next at {end}, and the "
                f"file holds {total} of {info.num_channels} channel(s) of {whole.datatype}: skipped"
            )
    if usable > 0 and usable % frame:
        notes.append(f"{found.where}: the last {usable % frame} bytes are an incomplete sample: skipped")
    return parts, notes


def _capture(found: SigmfPair, options: ReadOptions, rate: float, *, several: bool, part: _Part) -> StoredRecording:
    info, capture, where = found.document.global_, part.capture, f"{found.where}: captures/{part.index}"
    receivers, notes = _receivers(found, capture, where)
    return StoredRecording(
        name=f"{found.name}.{part.index}" if several else found.name,
        title=found.name,
        files=found.files,
        samples=raised(part.samples, options, found.where),
        sample_rate=rate,
        center_frequency=file_or_option(where, "core:frequency", capture.frequency, "--freq", options.center_frequency),
        start_ns=_start_ns(where, capture, options, part.after / rate),
        receivers=options.receivers or receivers,
        windows=(info.samples or ()) if not several else (),
        description=info.description,
        index=part.index,
        notes=tuple(notes),
    )


def _start_ns(where: str, capture: CaptureOnDisk, options: ReadOptions, after_s: float) -> int | None:
    given_ns = None
    if options.capture_time is not None:
        given_ns = read_instant(options.capture_time, "--time") + round(after_s * NANOSECONDS)
    field = f"{where}/core:datetime"
    own_ns = None if capture.datetime is None else read_instant(capture.datetime, field)
    if given_ns not in (None, own_ns) and own_ns is not None:
        raise CaptureError(f"{field} is {capture.datetime}: omit --time {options.capture_time}")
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


def check_hash(data: FileBytes, expected: Any, where: str, *, verify: bool) -> str | None:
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
        return f"{where} is missing: nothing to verify" if verify else None
    if not verify and data.size > ALWAYS_VERIFIED_BYTES:
        return f"{where}: not checked ({data.size / 2**20:.0f} MiB): --verify checks it"
    if isinstance(expected, str) and _sha512(data, data.changed_ns()) == expected.strip().lower():
        return None
    wrong = f"{where}: {data.path} does not match it: the file was changed or damaged"
    if verify:
        raise CaptureError(wrong)
    return wrong


@lru_cache(maxsize=4096)  # Watched folders are checked twice a second.
def _sha512(data: FileBytes, changed_ns: int) -> str:  # noqa: ARG001 - part of the key
    digest = hashlib.sha512()
    for first in range(0, data.size, _CHUNK):
        digest.update(data.read(first, min(_CHUNK, data.size - first)))
    return digest.hexdigest()
