"""Read datasets that jobs refer to by URL (claim-check pattern), from allowed locations only.

The URL is untrusted, so it is first compared with the operator's allow-list. A file is then opened one folder at a time
without following symbolic links, and an S3 object is fetched by its exact key.
"""

import asyncio
import errno
import os
import re
import stat
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from threading import Event
from typing import Final, Protocol
from urllib.parse import unquote

from heimdall.errors.jobs import ClaimMissing, ClaimRefused, ClaimUnavailable, JobError
from heimdall.infra.s3.client import S3, Opened, S3Client
from heimdall.infra.s3.failures import S3Error
from heimdall.wire.claim import Claim

FILE: Final = "file://"

_CHUNK_BYTES: Final = 256 * 1024
"""A file is read in pieces of this size, so that its thread notices when the job has given up."""
_THREADS_PER_FOLDER: Final = 16
"""Enough for the files of two usual jobs, on a network file system where each call waits for a reply."""
_SET_UP_S: Final = 20.0
"""Time limit for loading the S3 libraries and getting the first credentials."""
_MISSING: Final = "does not exist, or this worker lacks the permission to read it"
_SOURCE: Final = re.compile(r"s3://[a-z0-9][a-z0-9.-]{1,61}[a-z0-9](?:/[^\x00-\x1f\x7f]*)?|file:///[^\x00-\x1f\x7f]+")
USER: Final = "{user}"
"""Placeholder in an allow-list entry that is replaced by the publisher's broker-validated user name."""
_PLAIN_USER: Final = re.compile(r"(?!\.{1,2}$)[A-Za-z0-9._@+-]+")
_NO_SEGMENTS: Final = ("", ".", "..")


class Store(Protocol):
    """Interface of a storage backend from which external datasets are read.

    Its methods, and the reading of what they open, raise `ClaimRefused`, `ClaimMissing` or `ClaimUnavailable`.
    """

    async def prepare(self, url: str) -> None:
        """Do the set-up that the first dataset of a location needs. It is not part of any job's timeout."""

    async def open(self, url: str) -> Opened:
        """Return a dataset's size, and a way to read it."""

    async def close(self) -> None:
        """Stop the backend's threads, and close its connections."""


def plain_url(url: str) -> str:
    """Percent-decode a `file://` URL. An S3 URL is returned unchanged, because its key is not encoded."""
    return FILE + unquote(url.removeprefix(FILE)) if url.startswith(FILE) else url


class FileStore:
    """Reads datasets from files inside the allowed folders.

    Args:
        folders: absolute paths with a trailing slash. These may be symbolic links, but nothing inside them may.
    """

    def __init__(self, folders: Sequence[str]) -> None:
        # Each folder has its own threads, because a mount that hangs keeps them.
        self._threads = {folder: ThreadPoolExecutor(_THREADS_PER_FOLDER, "claimed-files") for folder in folders}

    async def prepare(self, url: str) -> None:
        """Do nothing: a folder needs no set-up."""

    async def open(self, url: str) -> Opened:
        """Return a file's size, and a way to read it."""
        path = plain_url(url).removeprefix(FILE)
        folder = max((allowed for allowed in self._threads if path.startswith(allowed)), key=len)
        size = await asyncio.wrap_future(self._threads[folder].submit(_file_size, url, folder))
        return Opened(size, partial(self._read, url, folder, size))

    async def close(self) -> None:
        """Stop the threads."""
        for threads in self._threads.values():
            threads.shutdown(wait=False, cancel_futures=True)

    async def _read(self, url: str, folder: str, size: int) -> memoryview:
        abandoned = Event()
        try:
            return await asyncio.wrap_future(self._threads[folder].submit(_file_content, url, folder, size, abandoned))
        finally:
            abandoned.set()


def _file_size(url: str, folder: str) -> int:
    with _regular_file(url, folder) as descriptor:
        return os.fstat(descriptor).st_size


def _file_content(url: str, folder: str, size: int, abandoned: Event) -> memoryview:
    """Read a file. If it has grown, stop soon after `size` bytes."""
    content = bytearray()
    with _regular_file(url, folder) as descriptor:
        while len(content) <= size and not abandoned.is_set() and (chunk := os.read(descriptor, _CHUNK_BYTES)):
            content += chunk
    return memoryview(content)


@contextmanager
def _regular_file(url: str, folder: str) -> Iterator[int]:
    """Open a file inside an allowed folder, and yield its descriptor. Errors of the system become those of a job."""
    try:
        root = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    except OSError as error:
        raise _file_error(url, error, is_root=True) from None
    try:
        descriptor = _open_below(root, plain_url(url).removeprefix(FILE + folder).split("/"))
        try:
            if not stat.S_ISREG(os.fstat(descriptor).st_mode):
                raise ClaimRefused(f"{url} is not a regular file")
            yield descriptor
        finally:
            os.close(descriptor)
    except OSError as error:
        raise _file_error(url, error) from None


def _open_below(folder: int, parts: Sequence[str]) -> int:
    """Open a file inside an open folder, and close that. Symbolic links are rejected, as they could lead out of it."""
    at = folder
    for index, part in enumerate(parts):
        # A pipe without a writer would block the open for ever.
        kind = os.O_DIRECTORY if index + 1 < len(parts) else os.O_NONBLOCK
        try:
            below = os.open(part, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC | kind, dir_fd=at)
        finally:
            os.close(at)
        at = below
    return at


def _file_error(url: str, error: OSError, *, is_root: bool = False) -> JobError:
    if error.errno in (errno.ELOOP, errno.ENOTDIR):
        return ClaimRefused(f"{url} has a symbolic link in its path, or a file in place of a folder")
    if error.errno in (errno.ENOENT, errno.EACCES, errno.EPERM, errno.ENAMETOOLONG):
        return ClaimMissing(f"{url} {_MISSING}", is_store_missing=is_root)
    return ClaimUnavailable(f"{url}: {error.strerror}")


class S3Store:
    """Reads datasets from S3."""

    def __init__(self) -> None:
        self._client = S3Client()

    async def prepare(self, url: str) -> None:
        """Load the client for an object's bucket."""
        if self._client.is_prepared(url):
            return
        try:
            await asyncio.wait_for(self._client.prepare(url), _SET_UP_S)
        except TimeoutError:
            raise ClaimUnavailable(f"{url}: the worker got no AWS credentials within {_SET_UP_S:g} s") from None
        except S3Error as error:
            raise _s3_error(url, error) from error

    async def open(self, url: str) -> Opened:
        """Request an object, and return its size and a way to read it."""
        try:
            opened = await self._client.open(url)
        except S3Error as error:
            raise _s3_error(url, error) from error
        return opened._replace(read=partial(_object_content, url, opened))

    async def close(self) -> None:
        """Close the connections."""
        await self._client.close()


async def _object_content(url: str, opened: Opened) -> memoryview:
    try:
        return await opened.read()
    except S3Error as error:
        raise _s3_error(url, error) from error


def _s3_error(url: str, error: S3Error) -> JobError:
    if error.is_missing:
        return ClaimMissing(f"{url} {_MISSING} ({error.code})", is_store_missing=error.code == "NoSuchBucket")
    return ClaimUnavailable(f"{url}: the store failed: {error}")


def source_prefix(text: str) -> str:
    """Validate an allow-list entry and add a trailing slash, so that `iq` does not also allow `iq-secret`.

    Raises:
        ValueError: it is neither `s3://bucket[/prefix]` nor `file:///folder`.
    """
    parts = text.split("/")
    if _SOURCE.fullmatch(text) is None or any(part in _NO_SEGMENTS[1:] for part in parts):
        shown = "a URL with a login is not allowed: it" if "@" in text else repr(text.partition("?")[0][:100])
        raise ValueError(f"{shown} must be s3://bucket, s3://bucket/prefix or file:///folder")
    if any(USER in part and part != USER for part in parts):
        raise ValueError(f"{text[:100]!r}: {USER} must stand alone between slashes, as in s3://bucket/{USER}")
    return text.rstrip("/") + "/"


@dataclass(frozen=True, slots=True)
class ClaimStores:
    """The allow-list of dataset locations, and the storage backends that read from them.

    Attributes:
        prefixes: the allowed URL prefixes, normalised by `source_prefix` and percent-decoded.
        stores: the backend for each URL scheme.
        immutable: prefixes under which files never change, so that a URL alone identifies a dataset.
    """

    prefixes: tuple[str, ...]
    stores: Mapping[str, Store]
    immutable: tuple[str, ...] = ()

    @classmethod
    def of(cls, sources: Sequence[str], immutable: Sequence[str] = ()) -> ClaimStores:
        """Create the file and S3 backends needed to read datasets from the allowed URL prefixes."""
        prefixes = tuple(plain_url(source_prefix(source)) for source in sources)
        folders = [prefix.removeprefix(FILE).partition(USER)[0] for prefix in prefixes if prefix.startswith(FILE)]
        return cls(
            prefixes,
            {FILE: FileStore(folders), S3: S3Store()},
            tuple(plain_url(source_prefix(source)) for source in immutable),
        )

    def check_claim(self, claim: Claim, user: str | None) -> Store:
        """Check that a dataset reference has an allowed URL, a size and a digest, and return its storage backend.

        The size and digest are optional for locations that are configured as immutable.

        Raises:
            ClaimRefused: the reference is not allowed, or size and digest are missing.
        """
        store = self.check(claim.url, user)
        if claim.size is None and not plain_url(claim.url).startswith(_of_user(self.immutable, user)):
            raise ClaimRefused(
                f"{claim.url:.200}: the claim needs size and sha256, because this location is not in the worker's "
                "HEIMDALL_CLAIM_IMMUTABLE_SOURCES"
            )
        return store

    def check(self, url: str, user: str | None) -> Store:
        """Check a URL against the allow-list and return its storage backend, without any I/O.

        Args:
            user: the publisher, as validated by the broker; None if unknown.

        Raises:
            ClaimRefused: the reference is not allowed, or has empty or dot segments.
        """
        plain = plain_url(url)
        scheme = S3 if plain.startswith(S3) else FILE
        parts = plain.removeprefix(scheme).removeprefix("/").split("/")
        if "\0" in plain or any(part in _NO_SEGMENTS for part in parts):
            raise ClaimRefused(f"{url:.200}: a reference must not have empty, `.` or `..` segments")
        if not plain.startswith(_of_user(self.prefixes, user)):
            raise ClaimRefused(
                f"{url:.200}: the worker's HEIMDALL_CLAIM_SOURCES does not allow this location for this publisher"
            )
        return self.stores[scheme]

    async def close(self) -> None:
        """Stop the backends' threads, and close their connections."""
        for store in self.stores.values():
            await store.close()


def _of_user(prefixes: Sequence[str], user: str | None) -> tuple[str, ...]:
    """Return the allowed dataset URL prefixes, with the placeholder `{user}` replaced by the publisher's name.

    Per-user prefixes are omitted if the name is missing or unsafe. For example, a name that contains a slash
    could give access to another user's datasets.
    """
    known = user is not None and _PLAIN_USER.fullmatch(user) is not None
    return tuple(prefix.replace(USER, user or "") for prefix in prefixes if known or f"/{USER}/" not in prefix)
