"""Read datasets that jobs refer to by URL (claim-check pattern), from allowed locations only.

The URL is untrusted, so it is first compared with the operator's allow-list. A file is then opened one folder at a time
without following symbolic links, and an S3 object is fetched by its exact key. If a dataset does not match its claim,
the error reveals nothing about its content, because the publisher may have guessed another publisher's URL.

All calls block, so run them in a thread.
"""

import errno
import hashlib
import os
import re
import stat
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import dataclass
from threading import Lock
from typing import Any, Final, Protocol
from urllib.parse import unquote

from heimdall.errors.jobs import ClaimMismatch, ClaimMissing, ClaimRefused, ClaimUnavailable
from heimdall.wire.claim import Claim

CHUNK_BYTES: Final = 256 * 1024
CONNECT_TIMEOUT_S: Final = 5.0
READ_TIMEOUT_S: Final = 5.0
ATTEMPTS: Final = 3
FILES_AT_ONCE: Final = 16
S3: Final = "s3://"
FILE: Final = "file://"

_NOT_THERE: Final = frozenset({"NoSuchKey", "NoSuchBucket", "AccessDenied", "403", "404"})
"""S3 error codes that are treated as a missing object.

S3 returns 403 for a missing key if the user lacks permission to list the bucket.
"""
_MISSING: Final = "does not exist, or this worker lacks the permission to read it"
_SOURCE: Final = re.compile(r"s3://[a-z0-9][a-z0-9.-]{1,61}[a-z0-9](?:/[^\x00-\x1f\x7f]*)?|file:///[^\x00-\x1f\x7f]+")
USER: Final = "{user}"
"""Placeholder in an allow-list entry that is replaced by the publisher's broker-validated user name."""
_PLAIN_USER: Final = re.compile(r"(?!\.{1,2}$)[A-Za-z0-9._@+-]+")
_NO_SEGMENTS: Final = ("", ".", "..")


Chunks = Iterator[bytes]


class Store(Protocol):
    """Interface of a storage backend from which external datasets are read."""

    def opened(self, url: str) -> AbstractContextManager[tuple[int, Chunks]]:
        """Open a dataset, and yield its size and an iterator over its bytes in chunks.

        Raises:
            ClaimRefused, ClaimMissing, ClaimUnavailable: it cannot be read; the message says why.
        """


def plain_url(url: str) -> str:
    """Percent-decode a `file://` URL. An S3 URL is returned unchanged, because its key is not encoded."""
    return FILE + unquote(url.removeprefix(FILE)) if url.startswith(FILE) else url


class FileStore:
    """Reads datasets from files inside the allowed folders.

    Args:
        folders: absolute paths with a trailing slash. These may be symbolic links, but nothing inside them may.
    """

    def __init__(self, folders: Sequence[str]) -> None:
        self._folders = tuple(folders)

    @contextmanager
    def opened(self, url: str) -> Iterator[tuple[int, Chunks]]:
        """Open a file, and yield its size and an iterator over its bytes in chunks."""
        path = plain_url(url).removeprefix(FILE)
        folder = max((allowed for allowed in self._folders if path.startswith(allowed)), key=len)
        try:
            root = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
        except OSError as error:
            raise _file_error(url, error, is_root=True) from None
        try:
            descriptor = _open_below(root, path.removeprefix(folder).split("/"))
        except OSError as error:
            raise _file_error(url, error) from None
        try:
            state = os.fstat(descriptor)
            if not stat.S_ISREG(state.st_mode):
                raise ClaimRefused(f"{url} is not a regular file")
            yield state.st_size, _chunks(url, descriptor)
        finally:
            os.close(descriptor)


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


def _chunks(url: str, descriptor: int) -> Chunks:
    try:
        while chunk := os.read(descriptor, CHUNK_BYTES):
            yield chunk
    except OSError as error:
        raise _file_error(url, error) from None


def _file_error(url: str, error: OSError, *, is_root: bool = False) -> Exception:
    if error.errno in (errno.ELOOP, errno.ENOTDIR):
        return ClaimRefused(f"{url} has a symbolic link in its path, or a file in place of a folder")
    if error.errno in (errno.ENOENT, errno.EACCES, errno.EPERM, errno.ENAMETOOLONG):
        return ClaimMissing(f"{url} {_MISSING}", is_store_missing=is_root)
    return ClaimUnavailable(f"{url}: {error.strerror}")


class S3Store:
    """Reads and writes S3 objects. boto3 takes the credentials, region and endpoint from the environment."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._client: Any = None

    @contextmanager
    def opened(self, url: str) -> Iterator[tuple[int, Chunks]]:
        """Open an S3 object, and yield its size and an iterator over its bytes in chunks."""
        bucket, _, key = url.removeprefix(S3).partition("/")
        try:
            answer = self._connected().get_object(Bucket=bucket, Key=key)
        except Exception as error:
            raise _s3_error(url, error) from None
        with closing(answer["Body"]) as body:
            yield answer["ContentLength"], _pieces(url, body)

    def put(self, url: str, content: bytes) -> None:
        """Write an object. Raises boto3's errors."""
        bucket, _, key = url.removeprefix(S3).partition("/")
        self._connected().put_object(Bucket=bucket, Key=key, Body=content)

    def _connected(self) -> Any:
        with self._lock:  # Create it once, because boto3 reads its service descriptions from files.
            if self._client is None:
                self._client = _s3_client()
            return self._client


def _s3_client() -> Any:
    import boto3  # type: ignore[import-untyped]  # noqa: PLC0415 - an optional dependency; the settings have checked it
    from botocore.config import Config  # type: ignore[import-untyped]  # noqa: PLC0415

    config = Config(
        connect_timeout=CONNECT_TIMEOUT_S,
        read_timeout=READ_TIMEOUT_S,
        retries={"total_max_attempts": ATTEMPTS, "mode": "standard"},
        max_pool_connections=FILES_AT_ONCE,
        # Some S3 stores refuse boto3's default checksums, and a claim has its own digest.
        request_checksum_calculation=os.environ.get("AWS_REQUEST_CHECKSUM_CALCULATION", "when_required").lower(),
        response_checksum_validation=os.environ.get("AWS_RESPONSE_CHECKSUM_VALIDATION", "when_required").lower(),
    )
    return boto3.session.Session().client("s3", config=config)


def _pieces(url: str, body: Any) -> Chunks:
    try:
        yield from body.iter_chunks(CHUNK_BYTES)
    except Exception as error:
        raise _s3_error(url, error) from None


def _s3_error(url: str, error: Exception) -> Exception:
    response = getattr(error, "response", None)
    code = str(response["Error"].get("Code", "")) if isinstance(response, dict) and "Error" in response else ""
    if code in _NOT_THERE:
        return ClaimMissing(f"{url} {_MISSING} ({code})", is_store_missing=code == "NoSuchBucket")
    return ClaimUnavailable(f"{url}: the store failed: {type(error).__name__} {error}"[:500])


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

    def check_claim(self, claim: Claim, user: str | None) -> None:
        """Check that a dataset reference has an allowed URL, a size and a digest.

        The size and digest are optional for locations that are configured as immutable.

        Raises:
            ClaimRefused: the reference is not allowed, or size and digest are missing.
        """
        self.check(claim.url, user)
        if claim.size is None and not plain_url(claim.url).startswith(_of_user(self.immutable, user)):
            raise ClaimRefused(
                f"{claim.url:.200}: the claim needs size and sha256, because this location is not in the worker's "
                "HEIMDALL_CLAIM_IMMUTABLE_SOURCES"
            )

    def sized(self, claim: Claim, user: str | None) -> Claim:
        """Return a dataset reference with its size filled in, querying the store if necessary.

        Raises the same errors as `read`.
        """
        if claim.size is not None:
            return claim
        with self.check(claim.url, user).opened(claim.url) as (size, _):
            return claim.model_copy(update={"size": size})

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

    def read(self, claim: Claim, user: str | None, ends: float) -> bytes:
        """Read a dataset that a job refers to by URL, and verify its size and digest.

        Args:
            claim: the claim, whose size must be set and already checked against the limit.
            user: the publisher as validated by the broker, or None if unknown.
            ends: deadline on the monotonic clock, in seconds.

        Raises:
            ClaimRefused, ClaimMissing, ClaimMismatch, ClaimUnavailable: it cannot be read; the message says why.
        """
        with self.check(claim.url, user).opened(claim.url) as (size, chunks):
            if size != claim.size:
                raise _mismatch(claim)
            return _verified(claim, size, chunks, ends)


def _of_user(prefixes: Sequence[str], user: str | None) -> tuple[str, ...]:
    """Return the allowed dataset URL prefixes, with the placeholder `{user}` replaced by the publisher's name.

    Per-user prefixes are omitted if the name is missing or unsafe. For example, a name that contains a slash
    could give access to another user's datasets.
    """
    known = user is not None and _PLAIN_USER.fullmatch(user) is not None
    return tuple(prefix.replace(USER, user or "") for prefix in prefixes if known or f"/{USER}/" not in prefix)


def _verified(claim: Claim, size: int, chunks: Chunks, ends: float) -> bytes:
    digest, body = hashlib.sha256(), bytearray()
    for chunk in chunks:
        if time.monotonic() > ends:
            raise ClaimUnavailable(
                f"{claim.url} arrived too slowly: only {len(body)} of {size} bytes came before the timeout"
            )
        digest.update(chunk)
        body += chunk
        if len(body) > size:
            break
    if len(body) != claim.size or claim.sha256 not in (None, digest.hexdigest()):
        raise _mismatch(claim)
    return bytes(body)


def _mismatch(claim: Claim) -> ClaimMismatch:
    """Build the error for a dataset whose size or digest differs from what the job declared.

    A wrong size and a wrong digest give the same message, so that a publisher cannot discover either by guessing.
    """
    known = f" with the SHA-256 {claim.sha256}" if claim.sha256 else ""
    return ClaimMismatch(f"{claim.url} does not match its claim of {claim.size} bytes{known}")
