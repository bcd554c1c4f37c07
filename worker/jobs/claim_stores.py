"""Read claimed datasets, only from places that the operator allows. Blocking: run it in a thread.

A reference is untrusted text, so it is compared with the allow-list first. A file is then opened folder by folder,
without following symbolic links, and an S3 object by its exact key. If a dataset does not match its claim, the error
says nothing about its content, because the publisher may have guessed another publisher's reference.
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

from heimdall.job_errors import ClaimMismatch, ClaimMissing, ClaimRefused, ClaimUnavailable
from heimdall.wire.claim import Claim

CHUNK_BYTES: Final = 256 * 1024
CONNECT_TIMEOUT_S: Final = 5.0
READ_TIMEOUT_S: Final = 5.0
ATTEMPTS: Final = 3
FILES_AT_ONCE: Final = 16
S3: Final = "s3://"
FILE: Final = "file://"

_NOT_THERE: Final = frozenset({"NoSuchKey", "NoSuchBucket", "AccessDenied", "403", "404"})
"""For a missing key, S3 answers 403 if the login may not list the bucket."""
_SOURCE: Final = re.compile(r"s3://[a-z0-9][a-z0-9.-]{1,61}[a-z0-9](?:/[^\x00-\x1f\x7f]*)?|file:///[^\x00-\x1f\x7f]+")
USER: Final = "{user}"
"""Stands for the publisher, as validated by the broker, in an entry of the allow-list."""
_PLAIN_USER: Final = re.compile(r"(?!\.{1,2}$)[A-Za-z0-9._@+-]+")
_NO_SEGMENTS: Final = ("", ".", "..")


Chunks = Iterator[bytes]


class Store(Protocol):
    """A store that claims may refer to."""

    def opened(self, url: str) -> AbstractContextManager[tuple[int, Chunks]]:
        """Open a dataset: its size, and its bytes in chunks.

        Raises:
            ClaimRefused, ClaimMissing, ClaimUnavailable: it cannot be read; the message says why.
        """


def plain_url(url: str) -> str:
    """Decode a reference as its store does: paths of files are percent-encoded, keys of S3 are not."""
    return FILE + unquote(url.removeprefix(FILE)) if url.startswith(FILE) else url


class FileStore:
    """Files below folders that the operator allows.

    Args:
        folders: absolute, with a slash at the end. Unlike anything below them, they may be symbolic links.
    """

    def __init__(self, folders: Sequence[str]) -> None:
        self._folders = tuple(folders)

    @contextmanager
    def opened(self, url: str) -> Iterator[tuple[int, Chunks]]:
        """See `Store`."""
        path = plain_url(url).removeprefix(FILE)
        folder = max((one for one in self._folders if path.startswith(one)), key=len)
        try:
            descriptor = _open_below(folder, path.removeprefix(folder).split("/"))
        except OSError as error:
            raise _file_error(url, error) from None
        try:
            state = os.fstat(descriptor)
            if not stat.S_ISREG(state.st_mode):
                raise ClaimRefused(f"{url} is not a regular file")
            yield state.st_size, _chunks(url, descriptor)
        finally:
            os.close(descriptor)


def _open_below(folder: str, parts: Sequence[str]) -> int:
    """Open a file by the parts of its path below a folder. Refuses symbolic links, which could lead out of it."""
    at = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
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


def _file_error(url: str, error: OSError) -> Exception:
    if error.errno in (errno.ELOOP, errno.ENOTDIR):
        return ClaimRefused(f"{url} has a symbolic link in its path, or a file in place of a folder")
    if error.errno in (errno.ENOENT, errno.EACCES, errno.EPERM, errno.ENAMETOOLONG):
        return ClaimMissing(f"{url} does not exist, or this worker may not read it")
    return ClaimUnavailable(f"{url}: {error.strerror}")


class S3Store:
    """Objects in S3. boto3 takes credentials, region and endpoint from the worker's environment."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._client: Any = None

    @contextmanager
    def opened(self, url: str) -> Iterator[tuple[int, Chunks]]:
        """See `Store`."""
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
        return ClaimMissing(f"{url} does not exist, or this worker may not read it ({code})")
    return ClaimUnavailable(f"{url}: the store failed: {type(error).__name__} {error}"[:500])


def source_prefix(text: str) -> str:
    """Normalise an entry of the allow-list: it ends with a slash, so that `iq` does not allow `iq-secret`.

    Raises:
        ValueError: it is neither `s3://bucket[/prefix]` nor `file:///folder`.
    """
    parts = text.split("/")
    if _SOURCE.fullmatch(text) is None or any(part in _NO_SEGMENTS[1:] for part in parts):
        raise ValueError(f"{text[:100]!r} must be s3://bucket, s3://bucket/prefix or file:///folder")
    if any(USER in part and part != USER for part in parts):
        raise ValueError(f"{text[:100]!r}: {USER} must stand alone between slashes, as in s3://bucket/{USER}")
    return text.rstrip("/") + "/"


@dataclass(frozen=True, slots=True)
class ClaimStores:
    """The allow-list, with the stores that it refers to.

    Attributes:
        prefixes: from `source_prefix`, without percent-encoding.
        stores: scheme → store.
        immutable: prefixes below which files never change, so that a URL alone identifies a dataset.
    """

    prefixes: tuple[str, ...]
    stores: Mapping[str, Store]
    immutable: tuple[str, ...] = ()

    @classmethod
    def of(cls, sources: Sequence[str], immutable: Sequence[str] = ()) -> "ClaimStores":
        """Create the stores for an allow-list."""
        prefixes = tuple(plain_url(source_prefix(source)) for source in sources)
        folders = [prefix.removeprefix(FILE).partition(USER)[0] for prefix in prefixes if prefix.startswith(FILE)]
        return cls(
            prefixes,
            {FILE: FileStore(folders), S3: S3Store()},
            tuple(plain_url(source_prefix(source)) for source in immutable),
        )

    def check_claim(self, claim: Claim, user: str | None) -> None:
        """Check a claim's reference, and that it gives size and digest unless the dataset can never change.

        Raises:
            ClaimRefused: the reference is not allowed, or size and digest are missing.
        """
        self.check(claim.url, user)
        if claim.size is None and not plain_url(claim.url).startswith(_of_user(self.immutable, user)):
            raise ClaimRefused(
                f"{claim.url:.200}: give its size and sha256; they may be omitted only where the operator declares "
                "that files never change (HEIMDALL_CLAIM_IMMUTABLE_SOURCES)"
            )

    def sized(self, claim: Claim, user: str | None) -> Claim:
        """Add the dataset's size to a claim that does not give it. Raises the same errors as `read`."""
        if claim.size is not None:
            return claim
        with self.check(claim.url, user).opened(claim.url) as (size, _):
            return claim.model_copy(update={"size": size})

    def check(self, url: str, user: str | None) -> Store:
        """Return the store for a reference, without accessing it.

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
            raise ClaimRefused(f"{url:.200}: this worker's operator does not allow references to this place")
        return self.stores[scheme]

    def read(self, claim: Claim, user: str | None, ends: float) -> bytes:
        """Read a claim's dataset.

        Args:
            claim: with a size, which was checked against the limit.
            user: the publisher; see `check`.
            ends: time at which to give up, monotonic seconds.

        Raises:
            ClaimRefused, ClaimMissing, ClaimMismatch, ClaimUnavailable: it cannot be read; the message says why.
        """
        with self.check(claim.url, user).opened(claim.url) as (size, chunks):
            if size != claim.size:
                raise _mismatch(claim)
            return _verified(claim, size, chunks, ends)


def _of_user(prefixes: Sequence[str], user: str | None) -> tuple[str, ...]:
    """The prefixes for one publisher. A user name with a slash could lead to another publisher's datasets."""
    known = user is not None and _PLAIN_USER.fullmatch(user) is not None
    return tuple(prefix.replace(USER, user or "") for prefix in prefixes if known or f"/{USER}/" not in prefix)


def _verified(claim: Claim, size: int, chunks: Chunks, ends: float) -> bytes:
    digest, body = hashlib.sha256(), bytearray()
    for chunk in chunks:
        if time.monotonic() > ends:
            raise ClaimUnavailable(f"{claim.url} arrived too slowly: {len(body)} of {size} bytes in time")
        digest.update(chunk)
        body += chunk
        if len(body) > size:
            break
    if len(body) != claim.size or claim.sha256 not in (None, digest.hexdigest()):
        raise _mismatch(claim)
    return bytes(body)


def _mismatch(claim: Claim) -> ClaimMismatch:
    """The same message for a wrong size and a wrong digest, so that guessing reveals neither."""
    known = f" with the SHA-256 {claim.sha256}" if claim.sha256 else ""
    return ClaimMismatch(f"{claim.url} does not match its claim of {claim.size} bytes{known}")
