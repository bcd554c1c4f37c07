"""List, read and write S3 objects, with one request each, on connections that are kept."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from importlib.util import find_spec
from itertools import chain, islice
from typing import TYPE_CHECKING, Final, NamedTuple

from heimdall.infra.s3.failures import S3Error
from heimdall.infra.tasks import shield

if TYPE_CHECKING:
    from obstore import GetResult
    from obstore.store import S3Store

S3: Final = "s3://"
PATIENCE_S: Final = 5.0
"""Default time to wait for a reply. A store that works answers far sooner, and another attempt is quicker."""


class Opened(NamedTuple):
    """An object whose size is known, but whose content has not been read. Dropping it ends the transfer.

    Attributes:
        read: returns the content. Call it at most once. Cancelling it ends the transfer.
    """

    size: int
    read: Callable[[], Awaitable[memoryview]]


def is_installed() -> bool:
    """Return whether the extra `s3` is installed."""
    return all(map(find_spec, ("boto3", "obstore")))


class S3Client:
    """A client of any bucket. It loads its libraries and starts its threads at its first use, so it survives a fork.

    Every method raises `S3Error` if it fails.

    Args:
        patience_s: how long to wait for a reply, and for each further piece of it. It includes the time of an upload.
    """

    def __init__(self, patience_s: float = PATIENCE_S) -> None:
        self._patience_s = patience_s
        self._buckets: dict[str, S3Store] = {}
        self._connecting: dict[str, asyncio.Task[None]] = {}

    def is_prepared(self, url: str) -> bool:
        """Return whether `prepare` has nothing left to do."""
        return _split(url)[0] in self._buckets

    async def prepare(self, url: str) -> None:
        """Load the libraries, the settings and the credentials for an object's bucket, unless that has been done."""
        bucket, _ = _split(url)
        if bucket not in self._buckets:
            await self._connect_in_thread(bucket)

    async def open(self, url: str) -> Opened:
        """Request an object, and return as soon as the reply has begun."""
        bucket, key = _split(url)
        await self.prepare(url)
        store = self._buckets[bucket]
        try:
            return await _open(store, key)
        except S3Error as error:
            if not error.is_wrong_region:
                raise
            if self._buckets[bucket] is store:
                await self._connect_in_thread(bucket, error)
        return await _open(self._buckets[bucket], key)

    def get(self, url: str) -> memoryview:
        """Read an object. Blocking."""
        return self._blocking(url, _get)

    def put(self, url: str, content: bytes) -> None:
        """Write an object. Blocking."""
        self._blocking(url, partial(_put, content=content))

    def objects(self, url: str) -> Iterator[tuple[str, int]]:
        """List the objects below a prefix, page by page: the rest of each key, and the size. Blocking."""
        return self._blocking(url.rstrip("/"), _objects)

    def _blocking[Value](self, url: str, request: Callable[[S3Store, str], Value]) -> Value:
        """Make a request for a key, and repeat it if the bucket is in another region."""
        bucket, key = _split(url)
        if bucket not in self._buckets:
            self._connect(bucket)
        try:
            return request(self._buckets[bucket], key)
        except S3Error as error:
            if not error.is_wrong_region:
                raise
            self._connect(bucket, error)
        return request(self._buckets[bucket], key)

    async def _connect_in_thread(self, bucket: str, redirect: S3Error | None = None) -> None:
        """Run `_connect` once for all callers who need it at the same time."""
        if bucket not in self._connecting:
            self._connecting[bucket] = asyncio.create_task(asyncio.to_thread(self._connect, bucket, redirect))
            self._connecting[bucket].add_done_callback(lambda _: self._connecting.pop(bucket))
        await shield(self._connecting[bucket])

    def _connect(self, bucket: str, redirect: S3Error | None = None) -> None:
        """Open a bucket in the configured region or, after a redirect, in its own."""
        from heimdall.infra.s3 import access  # noqa: PLC0415 - slow, and needs an extra

        try:
            region = None if redirect is None else redirect.region or access.region_of(bucket)
            self._buckets[bucket] = access.open_bucket(bucket, self._patience_s, region)
        except Exception as error:  # boto3's errors have no common base.
            raise S3Error.of_settings(error) from None


def _split(url: str) -> tuple[str, str]:
    bucket, _, key = url.removeprefix(S3).partition("/")
    return bucket, key


async def _open(store: S3Store, key: str) -> Opened:
    try:
        reply = await store.get_async(key)
    except Exception as error:  # obstore raises built-in errors as well as its own.
        raise S3Error.of_request(error, key) from None
    return Opened(reply.meta["size"], partial(_read, reply, key))


async def _read(reply: GetResult, key: str) -> memoryview:
    try:
        return memoryview(await reply.bytes_async())
    except Exception as error:
        raise S3Error.of_request(error, key) from None


def _get(store: S3Store, key: str) -> memoryview:
    try:
        return memoryview(store.get(key).bytes())
    except Exception as error:
        raise S3Error.of_request(error, key) from None


def _objects(store: S3Store, prefix: str) -> Iterator[tuple[str, int]]:
    """Request the first page at once, so that a wrong region shows before the caller iterates."""
    listed = _listed(store, prefix)
    return chain(list(islice(listed, 1)), listed)


def _listed(store: S3Store, prefix: str) -> Iterator[tuple[str, int]]:
    try:
        for found in chain.from_iterable(store.list(prefix or None)):
            yield found["path"].removeprefix(prefix).removeprefix("/"), found["size"]
    except Exception as error:
        raise S3Error.of_request(error, prefix) from None


def _put(store: S3Store, key: str, content: bytes) -> None:
    try:
        store.put(key, content, use_multipart=False)  # An interrupted upload in parts would leave them behind.
    except Exception as error:
        raise S3Error.of_request(error, key) from None
