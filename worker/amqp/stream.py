"""Read and write some AMQP frames directly on a connection that otherwise belongs to aiormq.

For each frame, aiormq switches between two tasks with two queues; it copies a body six times, and wakes up each
publisher separately. Read here, a delivery costs one copy, a confirm almost nothing, and all frames of one socket read
are processed before the event loop continues.

This uses only public interfaces: aiormq's hook for transports (`aiormq.TransportFactory`), and the frames of AMQP 0-9-1
(sections 2.3.5 and 4.2). Both sides write whole frames, so their writes may alternate.
"""

import asyncio
import struct
from collections.abc import Callable, Collection
from typing import Any, Final

import aio_pika
from aiormq import TransportFactory
from aiormq.exceptions import AMQPConnectionError, InvalidFrameError
from yarl import URL

from worker.amqp.frames import BODY, DELIVER, FRAME, FRAME_END, HEADER, HEARTBEAT, ID_BYTES, METHOD, RETURN, frame

Take = Callable[[bytes, bytes, bytes], None]
"""Receives an intercepted method: its payload, content header and body. Without content, the last two are empty.

It must not block. `InvalidFrameError` ends the connection.
"""

_CLOSE: Final = struct.pack(">HH", 10, 50)
"""Connection.Close. A reply code and a text follow."""
_CLOSE_CODE_BYTES: Final = 2
_REFUSAL_BYTES: Final = 512
_KINDS: Final = (METHOD, HEADER, BODY, HEARTBEAT)
_HEAD_BYTES: Final = FRAME.size
_HEARTBEAT_FRAME: Final = b"".join(frame(HEARTBEAT, 0, b""))
_BODY_SIZE: Final = struct.Struct(">4xQ")
_WITH_CONTENT: Final = (RETURN, DELIVER)
_HEARTBEAT_INTERVAL_S: Final = 1.0


class FrameReader(asyncio.StreamReader):
    """A stream of AMQP frames. Chosen methods of one channel go to a callback, all other frames to aiormq.

    Args:
        loop: event loop of the connection.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(loop=loop)
        self._clock = loop.time
        self._take: Take | None = None
        self._methods: Collection[bytes] = ()
        self._channel = 0
        self._rest = b""
        """Start of an incomplete frame that must be complete before it is read."""
        self._passing = 0
        """Remaining bytes of a frame that goes to aiormq."""
        self._body_frame = 0
        """Remaining bytes of a body frame, including its end octet."""
        self._method = b""
        """The method whose content is being received."""
        self._header = b""
        self._missing = 0
        """Remaining bytes of its body."""
        self._pieces: list[memoryview] = []
        self._heartbeat_at = 0.0
        self._opening = b""
        """The last bytes received before `intercept` was called."""

    @property
    def refusal(self) -> str:
        """The broker's reason for closing the connection instead of opening it; empty if it did not."""
        _, found, close = self._opening.rpartition(_CLOSE)
        return close[3 : 3 + close[2]].decode(errors="replace") if found and len(close) > _CLOSE_CODE_BYTES else ""

    def at_eof(self) -> bool:
        """Always False, so that aiormq tries to read, and reports the end of the stream as a lost connection.

        If it finds the end between two frames, all calls in progress fail with a bare `Exception`.
        """
        return False

    def intercept(self, channel: int, methods: Collection[bytes], take: Take) -> None:
        """Intercept methods of a channel. Call it before the broker can send them.

        Args:
            methods: method ids from `worker.amqp.frames`.
            take: receives each intercepted method.
        """
        self._channel, self._methods, self._take = channel, methods, take

    def feed_data(self, data: bytes) -> None:  # type: ignore[override]  # Transports pass `bytes`.
        """Split received data into intercepted frames and those for aiormq.

        Raises:
            InvalidFrameError: the data is not a valid sequence of frames. The transport then closes the connection.
        """
        view = memoryview(self._rest + data if self._rest else data)
        at, end = 0, len(view)
        passed: list[memoryview | bytes] = []
        while at < end:
            if self._passing:
                piece = view[at : at + self._passing]
                passed.append(piece)
                self._passing -= len(piece)
                at += len(piece)
            elif self._body_frame:
                at += self._body(view[at : at + self._body_frame])
            else:
                begun = self._begin(view[at:])
                if begun is None:
                    break
                at += begun
        self._rest = bytes(view[at:])
        if self._take is None:
            self._opening = (self._opening + data)[-_REFUSAL_BYTES:]
        self._inject_heartbeat(passed)
        if passed:
            super().feed_data(b"".join(passed))

    def _begin(self, view: memoryview) -> int | None:
        """Start a frame. Returns the bytes consumed, or None if more data is needed."""
        if len(view) < _HEAD_BYTES:
            return None
        kind, channel, length = FRAME.unpack_from(view)
        size: int = _HEAD_BYTES + length + 1
        if kind not in _KINDS:
            self._passing = len(view)  # Not AMQP. aiormq reports the error.
        elif channel != self._channel or self._take is None:
            self._passing = size
        elif kind == BODY and self._method:
            self._expect(length)
            return _HEAD_BYTES
        elif len(view) < size:
            return None
        elif self._is_ours(kind, view):
            _check_end(view[size - 1])
            self._read(kind, bytes(view[_HEAD_BYTES : size - 1]))
            return size
        else:
            self._passing = size
        return 0

    def _is_ours(self, kind: int, view: memoryview) -> bool:
        if kind == METHOD:
            return bytes(view[_HEAD_BYTES : _HEAD_BYTES + ID_BYTES]) in self._methods
        return kind == HEADER and bool(self._method)

    def _read(self, kind: int, payload: bytes) -> None:
        """Process a complete method frame or content header frame."""
        if kind == METHOD:
            if self._method:
                raise InvalidFrameError("a method within the content of another")
            if payload[:ID_BYTES] in _WITH_CONTENT:
                self._method, self._header = payload, b""
            else:
                self._give(payload, b"", b"")
            return
        if len(payload) < _BODY_SIZE.size:
            raise InvalidFrameError(f"a content header of {len(payload)} bytes")
        self._header = payload
        (self._missing,) = _BODY_SIZE.unpack_from(payload)
        self._complete()

    def _expect(self, length: int) -> None:
        if length > self._missing:
            raise InvalidFrameError(f"a body's frame of {length} bytes, where {self._missing} were to come")
        self._missing -= length
        self._body_frame = length + 1

    def _body(self, piece: memoryview) -> int:
        """Store a part of a body frame. Returns its length."""
        self._body_frame -= len(piece)
        if self._body_frame:
            self._pieces.append(piece)
        else:
            _check_end(piece[-1])
            self._pieces.append(piece[:-1])
            self._complete()
        return len(piece)

    def _complete(self) -> None:
        if self._missing:
            return
        method, self._method = self._method, b""
        body = b"".join(self._pieces)
        self._pieces.clear()
        self._give(method, self._header, body)

    def _give(self, method: bytes, header: bytes, body: bytes) -> None:
        assert self._take is not None
        self._take(method, header, body)

    def _inject_heartbeat(self, passed: list[memoryview | bytes]) -> None:
        """Pass on a heartbeat now and then, since aiormq closes a connection on which it receives nothing."""
        if self._take is None or self._passing:
            return
        now = self._clock()
        if now - self._heartbeat_at >= _HEARTBEAT_INTERVAL_S:
            self._heartbeat_at = now
            passed.append(_HEARTBEAT_FRAME)


class StreamConnection(aio_pika.Connection):
    """An aio-pika connection whose stream can also be read and written directly."""

    def __init__(self, url: URL, **options: Any) -> None:
        super().__init__(url, **options)
        self._factory = _Factory()
        self.kwargs["transport_factory"] = self._factory

    @property
    def reader(self) -> FrameReader:
        """The stream reader, once connected."""
        return self._factory.reader

    @property
    def writer(self) -> asyncio.StreamWriter:
        """The stream writer, once connected. Write whole frames only."""
        return self._factory.writer


class _Factory(TransportFactory):
    """Opens a connection like aiormq does (`asyncio.open_connection`), but with a `FrameReader`."""

    reader: FrameReader
    writer: asyncio.StreamWriter

    async def create(self, url: URL, **options: Any) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        loop = asyncio.get_running_loop()
        provider = options.pop("ssl_context_provider")
        ssl = await provider.get_context() if url.scheme == "amqps" else None
        self.reader = FrameReader(loop)
        protocol = asyncio.StreamReaderProtocol(self.reader, loop=loop)
        try:
            transport, _ = await loop.create_connection(
                lambda: protocol, url.host or "localhost", url.port or 0, ssl=ssl, **options
            )
        except OSError as error:
            raise AMQPConnectionError(*error.args) from error
        self.writer = asyncio.StreamWriter(transport, protocol, self.reader, loop)
        return self.reader, self.writer


def _check_end(octet: int) -> None:
    if octet != FRAME_END[0]:
        raise InvalidFrameError(f"a frame ends with {octet:#04x}, not with {FRAME_END[0]:#04x}")
