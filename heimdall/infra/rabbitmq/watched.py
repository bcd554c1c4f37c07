"""A broker connection that notices a silent peer, and that always closes in time.

A machine that loses its power or its network closes no socket. aiormq gives such a peer more than three heartbeat
intervals, and then waits for unsent data to leave, which it never does. This module aborts the socket instead.

aiormq's own watchdog is turned off, because it also drops a connection on which one upload takes several heartbeats.

The module relies on things that are not public interfaces: aio-pika passes `Connection.kwargs["transport_factory"]` on
to aiormq, and aiormq passes an `ssl_context_provider` to that factory. aiormq's watchdog limit, and its handler of
Connection.Blocked, are private attributes.
"""

import asyncio
import logging
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

import aio_pika
from aiormq import TransportFactory
from aiormq.abc import ExceptionType
from aiormq.exceptions import AMQPConnectionError, ConnectionClosed, InvalidFrameError
from pamqp.common import FieldTable
from yarl import URL

from heimdall.infra.rabbitmq.frame_reader import FrameReader
from heimdall.infra.tasks import keeping_cancellation

logger = logging.getLogger(__name__)

JOBS_HEARTBEAT_S: Final = 5
"""Heartbeat interval of the connections that carry jobs, in seconds.

Both sides give up after two silent intervals. A shorter interval would take a busy machine for a dead one.
"""
CLOSE_TIMEOUT_S: Final = 2.0
"""Seconds that a connection may take to close before its socket is aborted."""
_MISSED_HEARTBEATS: Final = 2
_MIN_SILENCE_S: Final = _MISSED_HEARTBEATS * JOBS_HEARTBEAT_S
_TICK_S: Final = 1.0
_LIBRARY_LIMIT: Final = "_Connection__heartbeat_grace_timeout"
_LIBRARY_ON_BLOCKED: Final = "_Connection__handle_connection_blocked"
_NEVER_S: Final = 86_400.0


class WatchedConnection(aio_pika.Connection):
    """An aio-pika connection that fails once the broker has been silent for two heartbeat intervals.

    Its stream can also be read and written directly.

    Args:
        url: the broker's URL. Without a `heartbeat` parameter above 0, silence is not watched for.
        client_properties: what the broker shows about the connection.
        on_close_failure: is told why the connection has not closed cleanly.
    """

    def __init__(
        self,
        url: URL,
        *,
        client_properties: FieldTable | None = None,
        on_close_failure: Callable[[BaseException], None] = lambda error: logger.debug("closing: %r", error),
        **options: Any,
    ) -> None:
        super().__init__(url, client_properties=client_properties, **options)
        self._on_close_failure = on_close_failure
        self._stream = self.kwargs["transport_factory"] = _Stream()

    @property
    def reader(self) -> FrameReader:
        """The stream reader, once connected."""
        return self._stream.reader

    @property
    def writer(self) -> asyncio.StreamWriter:
        """The stream writer, once connected. Write whole frames only."""
        return self._stream.writer

    async def connect(self, timeout: float | None = None) -> None:
        """Connect, and begin to watch for silence. After a failure, nothing is left open."""
        try:
            with keeping_cancellation():
                await super().connect(timeout)
        except BaseException:
            self._stream.abort()
            # Otherwise its finaliser tries to close it, perhaps without an event loop.
            await (super().close() if self.transport is None else self.close())
            raise
        heartbeat = self.url.query.get("heartbeat", "")
        if heartbeat.isdecimal() and int(heartbeat) > 0:
            self._stream.watch(max(_MIN_SILENCE_S, _MISSED_HEARTBEATS * int(heartbeat)))
            assert self.transport is not None
            setattr(self.transport.connection, _LIBRARY_LIMIT, _NEVER_S)

    def next_alarm(self) -> asyncio.Future[str]:
        """Return a future of the broker's reason for blocking this connection, such as `low on disk`.

        During a resource alarm, the broker blocks a connection as soon as it publishes.
        """
        assert self.transport is not None
        alarm: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        library = self.transport.connection
        handle = getattr(library, _LIBRARY_ON_BLOCKED)

        async def on_blocked(frame: Any) -> None:
            if not alarm.done():
                alarm.set_result(frame.reason)
            await handle(frame)

        setattr(library, _LIBRARY_ON_BLOCKED, on_blocked)
        return alarm

    def unsent_bytes(self) -> int:
        """Return the number of bytes that were written, but have not reached the peer."""
        return self._stream.unsent_bytes()

    @property
    def silent_s(self) -> int:
        """Whole seconds since the broker last sent anything."""
        return self._stream.protocol.silent_s

    async def close(self, exc: ExceptionType | None = ConnectionClosed) -> None:
        """Close the connection in about `CLOSE_TIMEOUT_S`, even if it is broken, silent or blocked. Never raises."""
        closing = asyncio.ensure_future(super().close(exc))
        closing.add_done_callback(self._on_closed)
        try:
            await asyncio.wait({closing}, timeout=CLOSE_TIMEOUT_S)
        finally:
            self._stream.abort()
            _cancel_later(closing)
        if not closing.done():
            # The library now rejects pending calls. If the program ended in the middle, asyncio would log their errors.
            await asyncio.wait({closing}, timeout=_TICK_S)

    def _on_closed(self, closing: asyncio.Task[None]) -> None:
        if not closing.cancelled() and (error := closing.exception()) is not None:
            self._on_close_failure(error)


def _cancel_later(closing: asyncio.Task[None]) -> None:
    """Cancel the library's clean-up at every tick until it has ended.

    It waits for a task of its own, even after a cancellation. If `asyncio.run` has cancelled that task before its first
    step, the wait never ends, and neither does the program.
    """

    def cancel() -> None:
        closing.cancel()
        _cancel_later(closing)

    if not closing.done():
        closing.get_loop().call_later(_TICK_S, cancel)


def _bytes_in_kernel(transport: asyncio.Transport) -> int:
    """Return the size of a socket's data that the peer has not acknowledged, or 0 if the system does not tell."""
    if sys.platform == "linux":
        import fcntl  # noqa: PLC0415 - not on Windows
        import termios  # noqa: PLC0415 - not on Windows

        with suppress(OSError, ValueError):
            answer = fcntl.ioctl(transport.get_extra_info("socket").fileno(), termios.TIOCOUTQ, bytes(4))
            return int.from_bytes(answer, sys.byteorder)
    return 0


class _Protocol(asyncio.StreamReaderProtocol):
    """The protocol of a stream, which also counts the seconds since data last arrived."""

    silent_s = 0

    def __init__(self, reader: FrameReader, loop: asyncio.AbstractEventLoop, abort: Callable[[], None]) -> None:
        super().__init__(reader, loop=loop)
        self._frames, self._abort = reader, abort

    def data_received(self, data: bytes) -> None:
        self.silent_s = 0
        try:
            super().data_received(data)
        except InvalidFrameError as error:  # The transport would close too, but log a traceback.
            self._frames.set_exception(error)
            self._abort()


class _Stream(TransportFactory):
    """Opens a connection's stream like aiormq does, but keeps hold of it."""

    reader: FrameReader
    writer: asyncio.StreamWriter
    protocol: _Protocol

    def __init__(self) -> None:
        self._transport: asyncio.Transport | None = None
        self._next_tick: asyncio.TimerHandle | None = None

    async def create(self, url: URL, **options: Any) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        loop = asyncio.get_running_loop()
        provider = options.pop("ssl_context_provider")
        if url.scheme == "amqps":
            # A silent peer does not complete the TLS shutdown, for which asyncio would wait half a minute.
            options |= {"ssl": await provider.get_context(), "ssl_shutdown_timeout": CLOSE_TIMEOUT_S}
        self.reader = FrameReader(loop)
        self.protocol = _Protocol(self.reader, loop, self.abort)
        try:
            self._transport, _ = await loop.create_connection(
                lambda: self.protocol, url.host or "localhost", url.port or 0, **options
            )
        except OSError as error:
            raise AMQPConnectionError(*error.args) from error
        self.writer = asyncio.StreamWriter(self._transport, self.protocol, self.reader, loop)
        return self.reader, self.writer

    def unsent_bytes(self) -> int:
        if self._transport is None or self._transport.is_closing():
            return 0
        return self._transport.get_write_buffer_size() + _bytes_in_kernel(self._transport)

    def watch(self, limit_s: int) -> None:
        """Abort the stream once nothing has arrived for `limit_s` seconds.

        Silence is counted in ticks of the event loop, so a pause of this process is not held against the broker.
        """
        if self.protocol.silent_s >= limit_s:
            self.reader.set_exception(AMQPConnectionError(f"no heartbeat from the broker for {limit_s} s"))
            self.abort()
        elif self._transport is not None:
            self.protocol.silent_s += 1
            self._next_tick = asyncio.get_running_loop().call_later(_TICK_S, self.watch, limit_s)

    def abort(self) -> None:
        """Close the socket at once, and drop any unsent data."""
        if self._next_tick is not None:
            self._next_tick.cancel()
        transport, self._transport = self._transport, None
        if transport is not None:
            transport.abort()
