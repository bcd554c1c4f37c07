"""The S3 client for code that has no event loop."""

import asyncio
import os
import weakref
from collections.abc import Callable, Coroutine, Iterator, Sequence
from threading import Lock
from typing import Any

from heimdall.infra.loop_thread import LoopThread
from heimdall.infra.s3.client import PATIENCE_S, S3Client
from heimdall.infra.s3.failures import S3Error

_starting = Lock()
_loops: dict[int, LoopThread] = {}
"""The event loop of all blocking clients, by the id of its process, since a fork copies no threads."""


class BlockingS3Client:
    """An `S3Client` that any thread may use. It connects at its first use, and disconnects when it is dropped."""

    def __init__(self, patience_s: float = PATIENCE_S) -> None:
        self._patience_s = patience_s
        self._clients: dict[LoopThread, S3Client] = {}

    def get_all(self, urls: Sequence[str]) -> list[memoryview | S3Error]:
        """Read objects, all at once. Return each one's content, or why it could not be read."""
        return self._run(_get_all, urls)

    def put(self, url: str, content: bytes) -> None:
        """Write an object."""
        self._run(S3Client.put, url, content)

    def objects(self, url: str) -> Iterator[tuple[str, int]]:
        """List the objects below a prefix, page by page: the rest of each key, and the size."""
        objects, token = self._run(S3Client.page, url, None)
        yield from objects
        while token is not None:
            objects, token = self._run(S3Client.page, url, token)
            yield from objects

    def _run[Value](self, method: Callable[..., Coroutine[Any, Any, Value]], *arguments: object) -> Value:
        with _starting:
            if (loop := _loops.get(os.getpid())) is None:
                loop = _loops[os.getpid()] = LoopThread()
            if (client := self._clients.get(loop)) is None:
                client = self._clients[loop] = S3Client(self._patience_s)
                weakref.finalize(self, lambda: loop.start(client.close()))
        return loop.run(method(client, *arguments))


async def _get_all(client: S3Client, urls: Sequence[str]) -> list[memoryview | S3Error]:
    async def get(url: str) -> memoryview | S3Error:
        try:
            return await client.get(url)
        except S3Error as error:
            return error

    return await asyncio.gather(*map(get, urls))
