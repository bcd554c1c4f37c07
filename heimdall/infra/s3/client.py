"""List, read and write S3 objects from an event loop, with one request each."""

import asyncio
import random
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from importlib.util import find_spec
from typing import TYPE_CHECKING, Final, NamedTuple

from heimdall.infra.s3.failures import S3Error
from heimdall.infra.s3.pages import Page, page_query, read_page
from heimdall.infra.tasks import shield

if TYPE_CHECKING:
    from heimdall.infra.s3.access import Access
    from heimdall.infra.s3.transport import Reply, Transport

S3: Final = "s3://"
PATIENCE_S: Final = 5.0
"""Default time to wait for a reply. A store that works answers far sooner, and another attempt is quicker."""
_PAUSES_S: Final = (0.2, 0.8)
"""The longest pause before each further attempt. Pauses are random, to spread out throttled requests."""


class Opened(NamedTuple):
    """An object whose size is known, but whose content has not been read.

    Attributes:
        read: returns the content. Call it at most once. Cancelling it ends the transfer.
        close: ends the transfer, if the content is not wanted.
    """

    size: int
    read: Callable[[], Awaitable[memoryview]]
    close: Callable[[], None] = lambda: None


def is_installed() -> bool:
    """Return whether the extra `s3` is installed."""
    return all(map(find_spec, ("boto3", "aiohttp")))


class S3Client:
    """A client of any bucket, for one event loop. It loads its libraries at its first use.

    Every request raises `S3Error` if it fails.

    Args:
        patience_s: how long to wait for a reply, and for each further piece of it. It includes the time of an upload.
    """

    def __init__(self, patience_s: float = PATIENCE_S) -> None:
        self._patience_s = patience_s
        self._transport: Transport | None = None
        self._buckets: dict[str, Access] = {}
        self._finding: dict[str, asyncio.Task[None]] = {}

    def is_prepared(self, url: str) -> bool:
        """Return whether `prepare` has nothing left to do."""
        return _split(url)[0] in self._buckets

    async def prepare(self, url: str) -> None:
        """Load the libraries, the settings and the credentials for an object's bucket, unless that has been done."""
        bucket, _ = _split(url)
        if bucket not in self._buckets:
            await self._find_once(bucket)

    async def open(self, url: str) -> Opened:
        """Request an object, and return as soon as the reply has begun."""
        reply = await _retried(partial(self._send, *_split(url), {}))
        if reply.size is None:
            reply.close()
            raise S3Error("its reply has no Content-Length: check whether a proxy compresses or re-encodes replies")
        return Opened(reply.size, partial(self._read, url, reply), reply.close)

    async def get(self, url: str) -> memoryview:
        """Read an object."""
        return await _retried(partial(self._exchange, *_split(url), {}))

    async def put(self, url: str, content: bytes) -> None:
        """Write an object in one request. An interrupted upload in parts would leave them behind."""
        await _retried(partial(self._exchange, *_split(url), {}, content))

    async def page(self, url: str, token: str | None) -> Page:
        """List some of the objects below a prefix: the first ones, or those after the page that gave `token`."""
        bucket, folder = _split(url.rstrip("/") + "/")
        page = read_page(await _retried(partial(self._exchange, bucket, "", page_query(folder, token))), folder)
        if token is not None and page.token == token:
            raise S3Error("its listing repeats a page, and would never end")
        return page

    async def close(self) -> None:
        """Close the connections."""
        if self._transport is not None:
            await self._transport.close()

    async def _read(self, url: str, reply: Reply) -> memoryview:
        """Read a reply. If it breaks off, ask once more, but take no other size than the caller has allowed for."""
        try:
            return await reply.read()
        except S3Error:
            again = await self._send(*_split(url), {})
            if again.size != reply.size:
                again.close()
                raise
        return await again.read()

    async def _exchange(self, bucket: str, key: str, query: Mapping[str, str], body: bytes | None = None) -> memoryview:
        return await (await self._send(bucket, key, query, body)).read()

    async def _send(self, bucket: str, key: str, query: Mapping[str, str], body: bytes | None = None) -> Reply:
        """Make a request, and repeat it if the bucket is in another region."""
        await self.prepare(bucket)
        assert self._transport is not None
        access = self._buckets[bucket]
        try:
            return await self._transport.send(access, key, query, body)
        except S3Error as error:
            if not error.is_wrong_region:
                raise
            if self._buckets[bucket] is access:
                await self._find_once(bucket, error)
        return await self._transport.send(self._buckets[bucket], key, query, body)

    async def _find_once(self, bucket: str, redirect: S3Error | None = None) -> None:
        """Run `_find` in a thread, once for all callers who need it at the same time."""
        if bucket not in self._finding:
            self._finding[bucket] = asyncio.create_task(self._load(bucket, redirect))
            self._finding[bucket].add_done_callback(lambda _: self._finding.pop(bucket))
        await shield(self._finding[bucket])

    async def _load(self, bucket: str, redirect: S3Error | None) -> None:
        self._buckets[bucket], transport = await asyncio.to_thread(self._find, bucket, redirect)
        self._transport = self._transport or transport

    def _find(self, bucket: str, redirect: S3Error | None) -> tuple[Access, Transport]:
        """Find a bucket in the configured region or, after a redirect, in its own."""
        from heimdall.infra.s3 import access, transport  # noqa: PLC0415 - slow, and needs an extra

        try:
            region = None if redirect is None else redirect.region or access.region_of(bucket)
            return access.find_access(bucket, region), transport.Transport(self._patience_s)
        except Exception as error:  # boto3's errors have no common base.
            raise S3Error.of_settings(error) from None


def _split(url: str) -> tuple[str, str]:
    bucket, _, key = url.removeprefix(S3).partition("/")
    return bucket, key


async def _retried[Value](request: Callable[[], Awaitable[Value]]) -> Value:
    for pause_s in _PAUSES_S:
        try:
            return await request()
        except S3Error as error:
            if not error.is_passing:
                raise
        await asyncio.sleep(random.uniform(0, pause_s))  # noqa: S311 - no secret
    return await request()
