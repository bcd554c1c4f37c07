"""Find the recordings in a folder, and tell them from files that are parts of a recording."""

import hashlib
import re
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from heimdall.errors import CaptureError
from heimdall.files.documents import read_as
from heimdall.files.readers.hints import PORTAPACK_SUFFIXES
from heimdall.files.sidecars import sibling
from heimdall.files.sigmf.collection import stream_path
from heimdall.files.sigmf.metadata import COLLECTION_SUFFIX, DATA_SUFFIX, META_SUFFIX, CollectionOnDisk, MetadataOnDisk
from heimdall.files.sigmf.recording import dataset_path
from heimdall.files.sources import is_known

_NOT_IN_NAMES: Final = re.compile(r"[^A-Za-z0-9._-]+")
_LONGEST_NAME: Final = 60
_NAMED: Final = 5


@dataclass(frozen=True, slots=True)
class FolderListing:
    """A folder's files, sorted by name.

    Attributes:
        recordings: one file per recording.
        others: files that are neither a recording nor a part of one.
    """

    recordings: list[Path]
    others: list[Path]

    def note(self, folder: Path) -> str | None:
        """A message about the other files; None if there are none."""
        if not self.others:
            return None
        names = ", ".join(file.name for file in self.others[:_NAMED])
        more = len(self.others) - _NAMED
        return f"{folder}: {len(self.others)} file(s) ignored, as their names are not those of recordings: {names}" + (
            f" and {more} more" if more > 0 else ""
        )


def files_in(folder: Path, *, unreadable: Collection[Path] = ()) -> FolderListing:
    """List a folder's recordings. Files that belong to a recording or a collection are not listed separately.

    Args:
        folder: the folder; its subfolders are not searched.
        unreadable: collections whose streams are ignored if the collection is not valid.

    Raises:
        CaptureError: the folder is unreadable, or a collection in it is not valid.
    """
    try:
        files = sorted(file for file in folder.iterdir() if file.is_file())
    except OSError as error:
        raise CaptureError(f"{folder}: {error.strerror}") from None
    known = [file for file in files if is_known(file)]
    metas = [file for file in known if file.suffix.lower() == META_SUFFIX]
    collections = [file for file in known if metas and file.suffix.lower() == COLLECTION_SUFFIX]
    parts = {part for file in metas for part in _dataset_of(file, files)}
    parts.update(sibling(file, ".txt") for file in known if file.suffix.lower() in PORTAPACK_SUFFIXES)
    parts.update(part for file in collections for part in _streams_of(file, unreadable))
    recordings = [file for file in known if file not in parts]
    data = {file for file in files if file.suffix.lower() == DATA_SUFFIX}
    lonely = {file for file in data if file not in parts}
    others = [file for file in files if file not in known and file not in parts and file not in data]
    return FolderListing(recordings, sorted([*others, *lonely]))


def identity(files: Iterable[Path]) -> str:
    """Hash the paths, sizes and modification times of some files.

    Raises:
        CaptureError: a file is missing.
    """
    digest = hashlib.sha256()
    for file in files:
        try:
            state = file.stat()
        except OSError as error:
            raise CaptureError(f"{file}: {error.strerror}") from None
        digest.update(f"{file.resolve()}\0{state.st_size}\0{state.st_mtime_ns}\0".encode(errors="surrogateescape"))
    return digest.hexdigest()


def slug(name: str) -> str:
    """Make a name safe for job ids and session ids."""
    return _NOT_IN_NAMES.sub("-", name).strip("-")[:_LONGEST_NAME] or "recording"


def _dataset_of(meta: Path, files: Iterable[Path]) -> Iterable[Path]:
    try:
        return [dataset_path(meta, read_as(MetadataOnDisk, meta).global_)]
    except CaptureError:  # Without valid metadata, only the name tells which file is the dataset.
        return [file for file in files if file.stem == meta.stem and file != meta and file.suffix != COLLECTION_SUFFIX]


def _streams_of(collection: Path, unreadable: Collection[Path]) -> Iterable[Path]:
    try:
        return [stream_path(collection, one) for one in read_as(CollectionOnDisk, collection).collection.streams]
    except CaptureError:
        if collection in unreadable:
            return []
        raise
