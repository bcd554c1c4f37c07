"""SigMF archives: recordings in an uncompressed tar file, read in place."""

import tarfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path, PurePosixPath

from heimdall.errors import CaptureError
from heimdall.files.documents import parse_as
from heimdall.files.reading import ReadOptions
from heimdall.files.recording import StoredRecording, with_notes
from heimdall.files.samples import FileBytes
from heimdall.files.sigmf.metadata import COLLECTION_SUFFIX, DATA_SUFFIX, META_SUFFIX, MetadataOnDisk
from heimdall.files.sigmf.recording import SigmfPair, captures_of
from heimdall.wire.text import printable

_MAX_META_BYTES = 64 * 1024 * 1024
_MAX_MEMBERS = 10_000


def open_archive(path: Path, options: ReadOptions) -> list[StoredRecording]:
    """Open every capture of every recording in an archive.

    Raises:
        CaptureError: it is no tar file, it is compressed, or a recording in it is not valid.
    """
    members = {PurePosixPath(one.name): one for one in _members(path)}
    found = [_found(path, name, members) for name in members if name.suffix.lower() == META_SUFFIX]
    if not found:
        raise CaptureError(f"{path}: a SigMF archive without a recording")
    recordings = [recording for one in found for recording in captures_of(one, replace(options, capture=None))]
    numbered = [replace(one, index=index) for index, one in enumerate(recordings)]
    collections = [str(name) for name in members if name.suffix.lower() == COLLECTION_SUFFIX]
    note = f"{path.name}: {', '.join(map(printable, collections))}: ignored; unpack the archive to align its streams"
    return with_notes(numbered, [note] if collections else [])


def _members(path: Path) -> Iterator[tarfile.TarInfo]:
    try:
        with tarfile.open(path, "r:") as archive:
            for count, member in enumerate(archive):
                if count >= _MAX_MEMBERS:
                    raise CaptureError(f"{path}: more than {_MAX_MEMBERS} files in it")
                if member.isreg() and not member.issparse():
                    yield member
    except (tarfile.TarError, OSError, ValueError, EOFError, OverflowError) as error:
        raise CaptureError(f"{path}: not a SigMF archive (an uncompressed tar file): {error}") from None


def _found(path: Path, name: PurePosixPath, members: dict[PurePosixPath, tarfile.TarInfo]) -> SigmfPair:
    where = f"{path}: {printable(str(name))}"
    meta = _bytes(path, members[name])
    if meta.size > _MAX_META_BYTES:
        raise CaptureError(f"{where}: metadata of {meta.size} bytes")
    document = parse_as(MetadataOnDisk, meta.read(0, meta.size), where)
    data = next(
        (name.with_suffix(one) for one in (DATA_SUFFIX, DATA_SUFFIX.upper()) if name.with_suffix(one) in members), None
    )
    if data is None:
        raise CaptureError(f"{where}: its {DATA_SUFFIX} is not in the archive")
    return SigmfPair(name.stem, where, document, _bytes(path, members[data]), (path,))


def _bytes(path: Path, member: tarfile.TarInfo) -> FileBytes:
    return FileBytes(path, ((member.offset_data, member.size),))
