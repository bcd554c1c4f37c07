"""Read performance-critical AMQP frames directly, on a connection that aiormq otherwise manages.

For each frame, aiormq switches between two tasks with two queues. It also copies a body six times and wakes up each
publisher separately. This module copies a body once, handles a confirm at almost no cost, and processes all frames of
one socket read before it returns to the event loop.

The module follows AMQP 0-9-1 (sections 2.3.5 and 4.2). It also relies on behaviour that is not a public interface, and
that needs checking when the libraries are upgraded:

- aiormq checks `at_eof` before it reads a frame.
- aiormq takes any received frame as a sign of life, including the heartbeats that this module injects.
- aiormq writes whole frames, so its writes can be interleaved with direct writes.
"""

import asyncio
import struct
import time
from collections.abc import Callable, Collection
from typing import Final

from aiormq.exceptions import InvalidFrameError

from heimdall.infra.rabbitmq.frames import (
    BODY,
    DELIVER,
    FRAME,
    FRAME_END,
    HEADER,
    HEARTBEAT,
    ID_BYTES,
    METHOD,
    RETURN,
    frame,
)

Take = Callable[[bytes, bytes, bytes], None]
"""Callback that receives an intercepted method's payload, content header and body.

The header and body are empty for a method without content. The callback must not block. If it raises
`InvalidFrameError`, the connection is closed.
"""

_CLOSE: Final = struct.pack(">HH", 10, 50)
"""First bytes of a Connection.Close method, which are followed by a reply code and a reply text."""
_CLOSE_CODE_BYTES: Final = 2
_REFUSAL_BYTES: Final = 512
_KINDS: Final = (METHOD, HEADER, BODY, HEARTBEAT)
_HEAD_BYTES: Final = FRAME.size
_HEARTBEAT_FRAME: Final = b"".join(frame(HEARTBEAT, 0, b""))
_BODY_SIZE: Final = struct.Struct(">4xQ")
_WITH_CONTENT: Final = (RETURN, DELIVER)
_HEARTBEAT_INTERVAL_S: Final = 1.0


class FrameReader(asyncio.StreamReader):
    """Stream reader that passes selected AMQP methods of one channel to a callback, and all other frames to aiormq.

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
        """Buffered start of a frame that cannot be parsed until more data arrives."""
        self._passing = 0
        """Number of bytes of the current frame that have yet to be forwarded to aiormq."""
        self._body_frame = 0
        """Remaining bytes of a body frame, including its end octet."""
        self._method = b""
        """Payload of the AMQP method frame whose message content is currently being received."""
        self._header = b""
        self._missing = 0
        """Number of bytes of the current message body that have yet to arrive."""
        self._pieces: list[memoryview] = []
        self._heartbeat_at = 0.0
        self.began_at = 0.0
        """Monotonic time at which the latest message began to arrive."""
        self.body_bytes = 0
        """Number of bytes of message bodies that have arrived."""
        self._opening = b""
        """The last bytes of the connection handshake, kept to find the broker's reason if it rejects the connection."""

    @property
    def refusal(self) -> str:
        """The broker's reason for rejecting the connection during the handshake, or an empty string."""
        _, found, close = self._opening.rpartition(_CLOSE)
        return close[3 : 3 + close[2]].decode(errors="replace") if found and len(close) > _CLOSE_CODE_BYTES else ""

    def at_eof(self) -> bool:
        """Return False always, so that aiormq keeps reading and reports end of stream as a lost connection.

        If aiormq saw the end of the stream between two frames, all calls in progress would fail with a bare
        `Exception`.
        """
        return False

    def intercept(self, channel: int, methods: Collection[bytes], take: Take) -> None:
        """Divert the given AMQP methods on one channel to a callback. Call this before the broker can send them.

        Args:
            methods: method ids from `heimdall.infra.rabbitmq.frames`.
            take: receives each intercepted method.
        """
        self._channel, self._methods, self._take = channel, methods, take

    def feed_data(self, data: bytes) -> None:  # type: ignore[override]  # Transports pass `bytes`.
        """Split received data into frames to intercept and frames to forward to aiormq.

        Raises:
            InvalidFrameError: the data is not a valid sequence of frames. The connection must then be closed.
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
        """Start parsing a frame. Return the number of bytes consumed, or None if more data is needed."""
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
        elif self._is_intercepted(kind, view):
            _check_end(view[size - 1])
            self._read(kind, bytes(view[_HEAD_BYTES : size - 1]))
            return size
        else:
            self._passing = size
        return 0

    def _is_intercepted(self, kind: int, view: memoryview) -> bool:
        if kind == METHOD:
            return bytes(view[_HEAD_BYTES : _HEAD_BYTES + ID_BYTES]) in self._methods
        return kind == HEADER and bool(self._method)

    def _read(self, kind: int, payload: bytes) -> None:
        """Process a complete method frame or content header frame."""
        if kind == METHOD:
            if self._method:
                raise InvalidFrameError("a method frame interrupts the content of a message")
            if payload[:ID_BYTES] in _WITH_CONTENT:
                self._method, self._header, self.began_at = payload, b"", time.monotonic()
            else:
                self._dispatch(payload, b"", b"")
            return
        if len(payload) < _BODY_SIZE.size:
            raise InvalidFrameError(f"a content header is too short ({len(payload)} bytes)")
        self._header = payload
        (self._missing,) = _BODY_SIZE.unpack_from(payload)
        self._complete()

    def _expect(self, length: int) -> None:
        if length > self._missing:
            raise InvalidFrameError(f"a body frame has {length} bytes, but only {self._missing} were expected")
        self._missing -= length
        self._body_frame = length + 1

    def _body(self, piece: memoryview) -> int:
        """Store a part of a body frame. Returns its length."""
        self._body_frame -= len(piece)
        self.body_bytes += len(piece)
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
        self._dispatch(method, self._header, body)

    def _dispatch(self, method: bytes, header: bytes, body: bytes) -> None:
        assert self._take is not None
        self._take(method, header, body)

    def _inject_heartbeat(self, passed: list[memoryview | bytes]) -> None:
        """Forward a synthetic heartbeat to aiormq periodically.

        aiormq does not see intercepted frames, and would close a connection that seems silent.
        """
        if self._take is None or self._passing:
            return
        now = self._clock()
        if now - self._heartbeat_at >= _HEARTBEAT_INTERVAL_S:
            self._heartbeat_at = now
            passed.append(_HEARTBEAT_FRAME)


def _check_end(octet: int) -> None:
    if octet != FRAME_END[0]:
        raise InvalidFrameError(f"a frame ends with {octet:#04x}, not with {FRAME_END[0]:#04x}")
