"""A TCP proxy that simulates network faults between a worker and a server.

The proxy runs in its own thread, and its settings can be changed from any thread.
"""

import asyncio
import random
import socket
import struct
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Self

from tests.chaos.frames import FrameStream

_CHUNK: Final = 64 * 1024
_POLL_S: Final = 0.02
_RESET: Final = struct.pack("ii", 1, 0)
"""The SO_LINGER value with a zero timeout, which makes close() send a TCP reset."""


@dataclass
class Cut:
    """A request to cut the connection when the client next sends a given AMQP method.

    Attributes:
        method: combined class id and method id of the frame.
        after: number of bytes to forward before cutting, counted from the start of the frame.
    """

    method: int
    after: int


class Proxy:
    """Listens on a port of 127.0.0.1 and forwards to the first server that accepts the connection.

    Args:
        port: port to listen on, which the caller has reserved.
        servers: ports of the servers on 127.0.0.1.
    """

    def __init__(self, port: int, servers: Sequence[int]) -> None:
        self.port = port
        self._servers = list(servers)
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name=f"proxy-{port}", daemon=True)
        self._open: set[_Passage] = set()
        self._listening: asyncio.Server | None = None
        self.black_hole = False
        """If true, the proxy forwards no data but keeps all connections open."""
        self.bytes_per_s: float | None = None
        """Bandwidth limit for each direction of each connection, or None for no limit."""
        self.delay_s = 0.0
        """Delay added to each chunk of data, in seconds."""
        self.cut: Cut | None = None
        """The pending request to cut a connection. It is reset to None once it has been triggered."""

    def __enter__(self) -> Self:
        self._thread.start()
        asyncio.run_coroutine_threadsafe(self._listen(), self._loop).result(10)
        return self

    def __exit__(self, *_: object) -> None:
        asyncio.run_coroutine_threadsafe(self._close(), self._loop).result(10)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(10)
        self._loop.close()

    def lead_to(self, *servers: int) -> None:
        """Forward new connections to different servers. Existing connections are unaffected."""
        self._servers = list(servers)

    def reset_all(self) -> int:
        """Send a TCP reset on both sides of every connection, and return the number of connections."""
        return asyncio.run_coroutine_threadsafe(self._reset_all(), self._loop).result(10)

    def restore(self) -> None:
        """Clear all faults. Data held back while `black_hole` was set is now delivered."""
        self.black_hole, self.bytes_per_s, self.delay_s, self.cut = False, None, 0.0, None

    def take_cut(self) -> Cut | None:
        """Return and clear the pending request to cut a connection. The caller must then cut the connection."""
        cut, self.cut = self.cut, None
        return cut

    async def _listen(self) -> None:
        self._listening = await asyncio.start_server(self._on_connect, "127.0.0.1", self.port)

    async def _close(self) -> None:
        if self._listening is not None:
            self._listening.close()
        await self._reset_all()
        tasks = [task for task in asyncio.all_tasks() if task is not asyncio.current_task()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _reset_all(self) -> int:
        passages = list(self._open)
        for passage in passages:
            passage.reset()
        return len(passages)

    async def _on_connect(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while self.black_hole:
            await asyncio.sleep(_POLL_S)
        upstream = await self._connect()
        if upstream is None:
            writer.close()
            return
        passage = _Passage(self, (reader, writer), upstream)
        self._open.add(passage)
        try:
            with suppress(asyncio.CancelledError):  # The proxy is closing.
                await passage.run()
        finally:
            self._open.discard(passage)
            passage.close()

    async def _connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter] | None:
        for port in random.sample(self._servers, len(self._servers)):
            with suppress(OSError):
                return await asyncio.open_connection("127.0.0.1", port)
        return None


Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class _Passage:
    """One connection through the proxy."""

    def __init__(self, proxy: Proxy, client: Streams, server: Streams) -> None:
        self._proxy = proxy
        self._client = client
        self._server = server

    async def run(self) -> None:
        """Forward in both directions until either side ends."""
        finder = _CutFinder(self._proxy)
        up = asyncio.create_task(self._pump(self._client[0], self._server[1], finder.at))
        down = asyncio.create_task(self._pump(self._server[0], self._client[1], lambda _: None))
        try:
            await asyncio.wait({up, down}, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in (up, down):
                task.cancel()
            await asyncio.gather(up, down, return_exceptions=True)

    async def _pump(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, cut: Callable[[bytes], int | None]
    ) -> None:
        with suppress(OSError):
            while piece := await reader.read(self._piece_size()):
                await self._hold_back(len(piece))
                through = cut(piece)
                writer.write(piece if through is None else piece[:through])
                await writer.drain()
                if through is not None:
                    self.reset_after_flush()
                    return

    def _piece_size(self) -> int:
        rate = self._proxy.bytes_per_s
        return _CHUNK if rate is None else max(1, min(_CHUNK, int(rate / 10)))

    async def _hold_back(self, size: int) -> None:
        if self._proxy.delay_s:
            await asyncio.sleep(self._proxy.delay_s)
        if self._proxy.bytes_per_s:
            await asyncio.sleep(size / self._proxy.bytes_per_s)
        while self._proxy.black_hole:
            await asyncio.sleep(_POLL_S)

    def reset_after_flush(self) -> None:
        """Reset the client's connection, but close the server's normally so that it receives the data already sent."""
        _reset(self._client[1])
        self._server[1].close()

    def reset(self) -> None:
        """Reset both sides."""
        _reset(self._client[1])
        _reset(self._server[1])

    def close(self) -> None:
        """Close both sides."""
        for _, writer in (self._client, self._server):
            writer.close()


class _CutFinder:
    """Scans a client's byte stream for the offset at which to cut the connection."""

    def __init__(self, proxy: Proxy) -> None:
        self._proxy = proxy
        self._stream = FrameStream()
        self._cut_offset: int | None = None

    def at(self, piece: bytes) -> int | None:
        """Return how many bytes of `piece` to forward before cutting, or None if no cut is due."""
        base = self._stream.seen
        for frame in self._stream.feed(piece):
            wanted = self._proxy.cut
            if self._cut_offset is None and wanted is not None and wanted.method == frame.method:
                self._proxy.take_cut()
                self._cut_offset = frame.start + wanted.after
        if self._cut_offset is None or self._cut_offset > self._stream.seen:
            return None
        return max(0, self._cut_offset - base)


def _reset(writer: asyncio.StreamWriter) -> None:
    connection = writer.get_extra_info("socket")
    if connection is not None:
        with suppress(OSError):
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
    writer.transport.abort()
