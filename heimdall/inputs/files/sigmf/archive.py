"""Read SigMF archives. Plain tar files are read in place, and compressed archives are unpacked first."""

import gzip
import io
import lzma
import tarfile
import zipfile
import zlib
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path, PurePosixPath
from typing import IO

from heimdall.errors import CaptureError, reason_of
from heimdall.inputs.files.reading import ReadOptions
from heimdall.inputs.files.recording import StoredCapture, with_notes
from heimdall.inputs.files.samples import Bytes, HeldBytes, Spool, pieces_of, whole_file
from heimdall.inputs.files.sidecars import is_apple_double
from heimdall.inputs.files.sigmf.metadata import COLLECTION_SUFFIX, DATA_SUFFIX, META_SUFFIX, MetadataOnDisk
from heimdall.inputs.files.sigmf.recording import SigmfPair, captures_of
from heimdall.inputs.text.documents import parse_as
from heimdall.wire.text import printable

_MAX_META_BYTES = 64 * 1024 * 1024
_MAX_MEMBERS = 10_000
_DAMAGED = (
    tarfile.TarError,
    zipfile.BadZipFile,
    lzma.LZMAError,
    zlib.error,
    OSError,
    ValueError,
    EOFError,
    MemoryError,
    OverflowError,
    RuntimeError,
)


def open_archive(path: Path, options: ReadOptions) -> list[StoredCapture]:
    """Open every capture of every recording in an archive.

    Raises:
        CaptureError: it is damaged or too large when unpacked, or a recording in it is not valid.
    """
    try:
        members = {PurePosixPath(name): data for name, data in _members(path, options.unpacked_bytes)}
        members = {name: data for name, data in members.items() if not is_apple_double(name)}
    except CaptureError:
        raise
    except _DAMAGED as error:
        raise CaptureError(f"{path}: not a SigMF archive: {printable(reason_of(error)[:200])}") from None
    pairs = [_pair(path, name, members) for name in members if name.suffix.lower() == META_SUFFIX]
    if not pairs:
        raise CaptureError(f"{path}: the SigMF archive contains no recording")
    recordings = [recording for pair in pairs for recording in captures_of(pair, replace(options, capture=None))]
    numbered = [replace(recording, index=index) for index, recording in enumerate(recordings)]
    collections = [str(name) for name in members if name.suffix.lower() == COLLECTION_SUFFIX]
    note = (
        f"{path.name}: the collection {', '.join(map(printable, collections))} is ignored; unpack the archive to "
        "align its streams"
    )
    return with_notes(numbered, [note] if collections else [])


def _members(path: Path, limit: int) -> Iterator[tuple[str, Bytes]]:
    suffix = path.suffix.lower()
    if suffix == ".zip":
        yield from _zip_members(path, limit)
        return
    whole = _unpacked(path, limit) if suffix in {".gz", ".xz"} else whole_file(path)
    with tarfile.open(path, "r:", _rewound(whole) if isinstance(whole, HeldBytes) else None) as archive:
        for count, member in enumerate(archive):
            if count >= _MAX_MEMBERS:
                raise CaptureError(f"{path}: the archive contains more than {_MAX_MEMBERS} files")
            if member.isreg() and not member.issparse():
                yield member.name, whole.select([(member.offset_data, member.size)])


def _unpacked(path: Path, limit: int) -> HeldBytes:
    with gzip.open(path) if path.suffix.lower() == ".gz" else lzma.open(path) as file:
        return Spool().append(_within_limit(path, pieces_of(file), limit), str(path))


def _within_limit(path: Path, pieces: Iterator[bytes], limit: int) -> Iterator[bytes]:
    """Yield the chunks of a decompressed tar file, raising CaptureError if it exceeds the size limit.

    Most oversized archives are rejected immediately, from the sizes in their first headers.
    """
    size = 0
    for piece in pieces:
        stated = 0 if size else _stated_size(piece)
        size += len(piece)
        if max(size, stated or 0) > limit:
            raise CaptureError(
                f"{path}: the unpacked data has at least {max(size, stated or 0)} bytes, but the limit is {limit}: "
                "unpack the archive first"
            )
        if stated is None:
            raise CaptureError(f"{path}: not a SigMF archive: it does not contain a tar file")
        yield piece


def _stated_size(beginning: bytes) -> int | None:
    """Return the minimum size of a tar file according to its first headers, or None if there are no valid headers."""
    end = None
    with suppress(*_DAMAGED), tarfile.open(mode="r:", fileobj=io.BytesIO(beginning)) as archive:
        for member in archive:
            end = member.offset_data + member.size
    return end


def _rewound(whole: HeldBytes) -> IO[bytes]:
    whole.spool.file.seek(0)
    return whole.spool.file


def _zip_members(path: Path, limit: int) -> Iterator[tuple[str, Bytes]]:
    with zipfile.ZipFile(path) as archive:
        members = [member for member in archive.infolist() if not member.filename.startswith("__MACOSX/")]
        if len(members) > _MAX_MEMBERS:
            raise CaptureError(f"{path}: the archive contains more than {_MAX_MEMBERS} files")
        if (size := sum(member.file_size for member in members)) > limit:
            raise CaptureError(
                f"{path}: the unpacked data has {size} bytes, but the limit is {limit}: unpack the archive first"
            )
        spool = Spool()
        for member in members:
            if member.compress_type not in {zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED}:  # Others ignore the size.
                raise CaptureError(f"{path}: its compression is not supported (only deflate is): unpack it first")
            with archive.open(member) as file:
                yield member.filename, spool.append(pieces_of(file), str(path))


def _pair(path: Path, name: PurePosixPath, members: Mapping[PurePosixPath, Bytes]) -> SigmfPair:
    where, meta = f"{path}: {printable(str(name))}", members[name]
    if meta.size > _MAX_META_BYTES:
        raise CaptureError(f"{where}: the metadata is too large ({meta.size} bytes)")
    document = parse_as(MetadataOnDisk, meta.read(0, meta.size), where)
    named = [name.parent / document.global_.dataset] if document.global_.dataset else []
    for data in (*named, name.with_suffix(DATA_SUFFIX), name.with_suffix(DATA_SUFFIX.upper())):
        if data in members:
            return SigmfPair(name.stem, where, document, members[data], (path,))
    raise CaptureError(f"{where}: its {DATA_SUFFIX} is not in the archive")
