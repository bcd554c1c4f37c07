"""Stores of claimed datasets: folders and S3. Blocking: run it in a thread."""

import errno
import os
import stat
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager
from threading import Lock
from typing import Any, Final, Protocol
from urllib.parse import unquote

from heimdall.job_errors import ClaimMissing, ClaimRefused, ClaimUnavailable

CHUNK_BYTES: Final = 256 * 1024
CONNECT_TIMEOUT_S: Final = 5.0
READ_TIMEOUT_S: Final = 5.0
ATTEMPTS: Final = 3
FILES_AT_ONCE: Final = 16
S3: Final = "s3://"
FILE: Final = "file://"

_NOT_THERE: Final = frozenset({"NoSuchKey", "NoSuchBucket", "AccessDenied", "403", "404"})
"""For a missing key, S3 answers 403 if the login may not list the bucket."""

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
