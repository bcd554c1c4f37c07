"""Find the task folders below a folder or an S3 prefix. No samples are read.

A task folder is any folder with `.npy` or raw IQ files of its own. Hidden files and folders do not count.
"""

import os
import posixpath
from collections.abc import Iterable, Iterator
from itertools import groupby
from pathlib import Path
from typing import Final, NamedTuple

from heimdall.errors import CaptureError
from heimdall.infra.s3.blocking import BlockingS3Client
from heimdall.infra.s3.client import S3, is_installed
from heimdall.infra.s3.failures import S3Error
from heimdall.inputs.files.readers.raw_iq import BY_SUFFIX
from heimdall.inputs.files.sigmf.metadata import META_SUFFIX
from heimdall.wire.text import printable

NPY_SUFFIX: Final = ".npy"
_TYPED: Final = frozenset({NPY_SUFFIX, *BY_SUFFIX})
_UNTYPED: Final = frozenset({".raw", ".iq", ".bin", ".dat"})
"""Suffixes that name no datatype. Such files count as samples only if the user states one."""

_Folder = tuple[str, list[tuple[str, int]]]
"""A folder's path below the source, and the name and size of each of its files."""


class Task(NamedTuple):
    """A task folder.

    Attributes:
        name: its path below the data set's folder, or its own name if it was given by itself.
        location: its path, or its URL in S3.
        files: the sorted names of its files of samples.
        size: the sum of their sizes, in bytes.
    """

    name: str
    location: str
    files: tuple[str, ...]
    size: int

    def url(self, file: str) -> str:
        """Return the path or the URL of one of its files."""
        return f"{self.location}/{file}"


class Listing(NamedTuple):
    """What a source holds.

    Attributes:
        tasks: the task folders, sorted by name.
        empty: the locations of the innermost folders that hold no samples.
    """

    tasks: list[Task]
    empty: list[str]


def suffix_of(file: str) -> str:
    """Return a file's suffix in lower case."""
    return posixpath.splitext(file)[1].lower()


def list_tasks(source: str, s3: BlockingS3Client, *, has_datatype: bool) -> Listing:
    """List a folder or an S3 prefix. The folders on a disk that hold SigMF are passed over.

    Args:
        has_datatype: whether the user has stated the datatype of raw IQ.

    Raises:
        CaptureError: the source cannot be listed.
    """
    is_remote = source.startswith(S3)
    root = source.rstrip("/") if is_remote else Path(source).as_posix()
    suffixes = _TYPED | _UNTYPED if has_datatype else _TYPED
    own_name = posixpath.basename(root) if is_remote else Path(os.path.abspath(root)).name  # noqa: PTH100 - keeps links
    tasks: dict[str, Task] = {}
    parents: set[str] = set()
    shared: dict[tuple[str, ...], tuple[str, ...]] = {}  # Most tasks have the same names, which are then held once.
    for folder, files in _in_s3(root, s3) if is_remote else _on_disk(Path(root), ""):
        location = posixpath.join(root, folder) if folder else root
        before = tasks.get(folder) or Task(printable(folder or own_name), location, (), 0)
        sizes = {name: size for name, size in files if suffix_of(name) in suffixes}
        names = tuple(sorted([*before.files, *sizes]))
        tasks[folder] = before._replace(files=shared.setdefault(names, names), size=before.size + sum(sizes.values()))
        while folder:
            parents.add(folder := posixpath.dirname(folder))
    ordered = sorted(tasks.items())
    return Listing(
        [task for _, task in ordered if task.files],
        [task.location for folder, task in ordered if not task.files and folder not in parents],
    )


def _on_disk(path: Path, folder: str) -> Iterator[_Folder]:
    """Walk a tree. Links to folders are followed, unless they lead back up."""
    try:
        with os.scandir(path) as scanning:
            entries = [entry for entry in scanning if not entry.name.startswith(".")]
        files = [(entry.name, entry.stat().st_size) for entry in entries if entry.is_file()]
    except OSError as error:
        raise CaptureError(f"{path}: {error.strerror}") from None
    subfolders = [entry.name for entry in entries if entry.is_dir() and not _leads_up(entry, path)]
    del entries  # The top folder may have very many.
    if not any(name.endswith(META_SUFFIX) for name, _ in files):
        yield folder, files
    for name in subfolders:
        yield from _on_disk(path / name, posixpath.join(folder, name))


def _leads_up(entry: os.DirEntry[str], path: Path) -> bool:
    return entry.is_symlink() and any(Path(entry).samefile(above) for above in (path, *path.absolute().parents))


def _in_s3(prefix: str, s3: BlockingS3Client) -> Iterator[_Folder]:
    """Yield the folders below a prefix. One comes again if the keys of a subfolder sort between its files."""
    if "@" in prefix.removeprefix(S3).partition("/")[0]:
        raise CaptureError("an s3:// address cannot hold a login: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
    if not is_installed():
        raise CaptureError(f'{prefix}: S3 needs the extra `s3`: in Heimdall\'s folder, run pip install ".[s3]"')
    try:
        yield from _grouped(s3.objects(prefix))
    except S3Error as error:
        raise CaptureError(f"{prefix} cannot be listed: {error.in_full}") from None


def _grouped(objects: Iterable[tuple[str, int]]) -> Iterator[_Folder]:
    visible = ((key, size) for key, size in objects if "/." not in f"/{key}")
    for folder, found in groupby(visible, lambda each: posixpath.dirname(each[0])):
        yield folder, [(posixpath.basename(key), size) for key, size in found]
