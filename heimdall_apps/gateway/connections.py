"""Limit the number of client connections, the size of request headers, and the time that a request may take.

uvicorn accepts any number of connections and headers of any size, and waits for requests without a timeout. This module
serves a limited number of connections, and queues the rest without reading from them. A queued connection is served
when another one closes, or is evicted after being idle for a second. Connections with an incomplete request are evicted
before those that are between requests.

This module relies on uvicorn's internals: it subclasses `HttpToolsProtocol` and uses its `parser`, `cycle` and
`pipeline` attributes. For that reason, pyproject.toml bounds uvicorn's version.
"""

import asyncio
import logging
import math
import socket
import sys
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from http import HTTPStatus
from typing import Any, Final

from httptools import HttpParserError, HttpParserUpgrade, HttpRequestParser
from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol

from heimdall.wire.job import PROBLEM_CONTENT_TYPE
from heimdall_apps.gateway.metrics import GatewayMetrics
from heimdall_apps.gateway.options import HOLD_BACK, GatewayLimits
from heimdall_apps.gateway.problems import GatewayProblem

logger = logging.getLogger(__name__)

_SECURE_S: Final = 1.0
"""Seconds for which a connection may be idle before it can be closed to make room for a waiting client.

A normal client sends its request within this time.
"""
_EVICT_EVERY_S: Final = 0.1
_DISCARDED_BYTES: Final = 4 * 1024 * 1024
"""Maximum number of bytes to read and discard after rejecting a request.

Closing a socket with unread data would reset the connection, and the client would lose the response.
"""
_LINGER_S: Final = 5.0
"""Seconds for which a connection stays open after status 408, so that the response can cross a congested link."""
_PROGRESS_BYTES: Final = 16 * 1024
"""So much of a body renews the time limit for receiving it.

By default, that is 7 kbit/s. It is far below the speed of a thin link, because parallel uploads share a link unevenly.
"""
_HELD_PER_PROGRESS: Final = 64
"""Bytes of a body that each byte of progress keeps in memory, so that a trickle cannot hold a large body there."""
_BUSY_BYTES: Final = 256 * 1024
"""So much of a body renews the protection from eviction. Slower uploads give way if clients wait for a connection."""
_WARN_EVERY_S: Final = 60.0
"""Minimum time between two warnings of slow uploads, so that clients cannot fill the log."""
_REFUSAL: Final = b"HTTP/1.1 %d %s\r\n%s\r\n%s"
_OTHER_FILES: Final = 64
"""Open files that are left for the broker, Redis and uploads."""
_SPARE_SHARE: Final = 8
"""If files are short, at most this fraction of them is left for other uses.

As many are for queued connections, without which no idle one is evicted.
"""


class Connections:
    """Tracks all client connections, and decides which are served, queued or evicted.

    Args:
        origins: the web origins whose pages may read a refusal.
    """

    def __init__(self, limits: GatewayLimits, metrics: GatewayMetrics, origins: Collection[str] = ()) -> None:
        self.limits, self.origins = limits, origins
        self._most_served = self._most_queued = limits.connections
        self._metrics = metrics
        self._served: set[_Connection] = set()
        self._queued: dict[_Connection, None] = {}
        # Idle connections, with the time at which each became idle.
        self._incomplete: dict[_Connection, float] = {}
        self._between_requests: dict[_Connection, float] = {}
        self._eviction: asyncio.TimerHandle | None = None
        self._warned_at = -math.inf

    def claim_files(self) -> None:
        """Raise this process's limit on open files. If the system grants too few, allow fewer connections.

        At that limit, all new connections would be reset, including those of the liveness probe.
        """
        needed = 2 * self.limits.connections + _OTHER_FILES
        if (granted := _raise_file_limit(needed)) < needed:
            room = granted - min(_OTHER_FILES, granted // _SPARE_SHARE)
            self._most_served = min(self.limits.connections, room - room // _SPARE_SHARE)
            self._most_queued = room - self._most_served
            if self._most_served < self.limits.connections:
                logger.warning(
                    "serving at most %d connections, because the system allows only %d open files: raise `ulimit -Hn`",
                    self._most_served,
                    granted,
                )

    def protocol(self) -> type[HttpToolsProtocol]:
        """Return the protocol class for uvicorn, which creates one instance per connection."""
        return type("_Bound", (_Connection,), {"all": self})

    @property
    def count(self) -> int:
        """Number of open connections."""
        return len(self._served) + len(self._queued)

    def opened(self, connection: _Connection) -> None:
        """Serve or queue a new connection; abort it if the queue is full."""
        if len(self._queued) >= self._most_queued:
            connection.cut("full")
            return
        self._queued[connection] = None
        self._serve_queued()
        if connection in self._queued:
            connection.transport.pause_reading()

    def mark_busy(self, connection: _Connection) -> None:
        """Note that a connection has sent a complete request."""
        self._incomplete.pop(connection, None)
        self._between_requests.pop(connection, None)

    def mark_idle(self, connection: _Connection, *, between: bool) -> None:
        """Note that a connection is idle: waiting for a request's data, or between two requests."""
        self.mark_busy(connection)
        if connection in self._served:
            idle = self._between_requests if between else self._incomplete
            idle[connection] = connection.loop.time()

    def closed(self, connection: _Connection) -> None:
        """Remove a connection that is closed or about to close."""
        self.mark_busy(connection)
        self._queued.pop(connection, None)
        self._served.discard(connection)
        self._serve_queued()

    def count_cut(self, why: str) -> None:
        """Count an aborted connection."""
        self._metrics.cut.labels(why).inc()

    def warn_of_slow_upload(self, connection: _Connection, detail: str) -> None:
        """Log that an upload was too slow, unless another one was logged recently."""
        if (now := connection.loop.time()) >= self._warned_at + _WARN_EVERY_S:
            self._warned_at = now
            logger.warning(
                "sent status 408 to %s: %s", connection.client[0] if connection.client else "a client", detail
            )

    def _serve_queued(self) -> None:
        while self._queued and len(self._served) < self._most_served:
            first = next(iter(self._queued))
            del self._queued[first]
            self._served.add(first)
            first.begin()
        if self._queued and self._eviction is None:
            self._eviction = next(iter(self._queued)).loop.call_later(_EVICT_EVERY_S, self._evict_idle)

    def _evict_idle(self) -> None:
        self._eviction = None
        secure_since = asyncio.get_running_loop().time() - _SECURE_S
        idle = self._incomplete | self._between_requests
        old = [connection for connection, since in idle.items() if since < secure_since]
        for connection in old[: len(self._queued)]:
            connection.cut("room")
        self._serve_queued()


class _Connection(HttpToolsProtocol):
    """The connection of one client."""

    all: Connections

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        self._head = 0  # Bytes received since the last head, or the last part of a body.
        self._body = 0  # Bytes of the current request's body.
        self._progress = 0  # Bytes of body received since the time limit began.
        self._in_head = self._refused = False
        self._closes_after_body = False
        self._deadline: asyncio.TimerHandle | None = None  # None between two requests.
        self._stalled: asyncio.TimerHandle | None = None
        super().connection_made(transport)
        _give_up_on_silence(transport, self.all.limits.stall_s)
        self.all.opened(self)

    def connection_lost(self, exc: Exception | None) -> None:
        self._stop_clock()
        self.all.closed(self)
        self.resume_writing()
        super().connection_lost(exc)

    def begin(self) -> None:
        """Start serving the connection."""
        self.transport.resume_reading()
        self._await_request()

    def data_received(self, data: bytes | bytearray | memoryview) -> None:
        if self._refused:
            self._head += len(data)
            if self._head > _DISCARDED_BYTES:
                self.transport.abort()
            return
        super().data_received(b"")  # Stops uvicorn's keep-alive timer. Parsing is done here, to see upgrades.
        while data and not self.transport.is_closing():
            self._head += len(data)
            data = self._parse(data)
            if self._head > self.all.limits.head_bytes and not self._refused:
                self._refuse_head()

    def _refuse_head(self) -> None:
        """Reject oversized request headers with status 431.

        If the client could mistake that response for the reply to another request, abort the connection instead.
        """
        self._refused = True
        if not self._in_head or self.transport.is_closing() or not (self.cycle is None or self.cycle.response_complete):
            self.cut("head")
            return
        detail = f"the request line and headers exceed the limit of {self.all.limits.head_bytes} bytes"
        self._send_refusal(HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE, GatewayProblem("too_large", detail))
        self.all.count_cut("head")

    def _refuse_slow(self) -> None:
        """Reject a request that is overdue: with status 408 if its body is being read, and otherwise by aborting."""
        is_being_read = not (self._in_head or self.pipeline or self.cycle is None or self.cycle.response_started)
        if not is_being_read or self.transport.is_closing():
            self.cut("slow")
            return
        self._refused = True
        self._deadline = self.loop.call_later(_LINGER_S, self.transport.abort)
        self.cycle.disconnected = True  # The application frees the body at once, and sends nothing.
        self.cycle.message_event.set()
        detail = (
            f"only {self._progress} bytes of the body arrived in the last {self.all.limits.receive_s:g} s, and "
            f"{self._needed_bytes} are required: send fewer uploads at a time, or raise the gateway's --receive-timeout"
        )
        self._send_refusal(HTTPStatus.REQUEST_TIMEOUT, GatewayProblem("timeout", detail, reason="slow_upload"))
        self.all.count_cut("slow")
        self.all.warn_of_slow_upload(self, detail)

    def _send_refusal(self, status: HTTPStatus, problem: GatewayProblem) -> None:
        """Write a response past the application, and so add the headers that its CORS middleware would."""
        body, origin = problem.body(), dict(self.headers or ()).get(b"origin", b"").decode("latin-1")
        headers = {"Content-Type": PROBLEM_CONTENT_TYPE, "Content-Length": len(body), "Connection": "close"}
        if origin in self.all.origins:
            headers |= {"Access-Control-Allow-Origin": origin, "Access-Control-Expose-Headers": "Retry-After"}
        head = "".join(f"{name.lower()}: {value}\r\n" for name, value in (headers | problem.headers).items())
        self.transport.write(_REFUSAL % (status, status.phrase.encode(), head.encode("latin-1"), body))
        self.transport.write_eof()

    @property
    def _needed_bytes(self) -> int:
        """The progress that renews the time limit."""
        return max(_PROGRESS_BYTES, self._body // _HELD_PER_PROGRESS)

    def _parse(self, data: bytes | bytearray | memoryview) -> bytes:
        """Feed data to the HTTP parser, and return any bytes that must be parsed again.

        A server may ignore the `Upgrade` header (RFC 9110, 7.8), which Java clients send to offer HTTP/2. httptools
        would treat the body of such a request as data of the new protocol, so the request is reparsed without that
        header.
        """
        try:
            self.parser.feed_data(data)
        except HttpParserError:
            if not self._refused:
                self.send_400_response("Invalid HTTP request received.")
        except HttpParserUpgrade as upgrade:
            head = [b"%s %s HTTP/%s" % (self.parser.get_method(), self.url, self.parser.get_http_version().encode())]
            head += [b"%s: %s" % field for field in self.headers if field[0] != b"upgrade"]
            self.parser = HttpRequestParser(self)
            return b"\r\n".join([*head, b"", b""]) + data[upgrade.args[0] :]
        return b""

    def on_message_begin(self) -> None:
        super().on_message_begin()
        self.scope[HOLD_BACK] = self._held_back  # type: ignore[typeddict-unknown-key]
        self._in_head = True
        self._await_request()

    def on_headers_complete(self) -> None:
        if len(self.url) + sum(len(b"%s: %s\r\n" % field) for field in self.headers) > self.all.limits.head_bytes:
            self._refuse_head()
            raise HttpParserError("the headers are too large")
        self._head, self._in_head = 0, False
        if self.parser.get_method() == b"CONNECT":  # An upgrade without the header; it would be parsed again for ever.
            raise HttpParserError("the gateway is not a proxy")
        if not self.parser.should_upgrade():
            super().on_headers_complete()
            # Closing with an unread body resets the connection, which loses the response.
            self._closes_after_body, self.cycle.keep_alive = not self.cycle.keep_alive, True

    def on_body(self, body: bytes) -> None:
        super().on_body(body)
        self._head = 0  # `Bodies` limits the body itself, but not the headers that may follow it.
        self._progress += len(body)
        before, self._body = self._body, self._body + len(body)
        if self._deadline is None or self.cycle is None or self.cycle.response_complete:
            return
        if self._progress >= self._needed_bytes:
            self._start_clock()
        if self._body // _BUSY_BYTES > before // _BUSY_BYTES:
            self.all.mark_idle(self, between=False)

    def on_message_complete(self) -> None:
        if self.parser.should_upgrade():
            return
        super().on_message_complete()
        self._head = 0
        self._stop_clock()
        self.all.mark_busy(self)
        if self._closes_after_body:
            self.cycle.keep_alive = False
        if self.cycle.response_complete:  # Answered before its body arrived.
            if self._closes_after_body:
                self.transport.close()
            self.on_response_complete()

    def on_response_complete(self) -> None:
        super().on_response_complete()
        if not self.pipeline and self._deadline is None:
            self.all.mark_idle(self, between=True)

    def pause_writing(self) -> None:
        super().pause_writing()
        self._stalled = self.loop.call_later(self.all.limits.stall_s, self.cut, "stalled")

    def resume_writing(self) -> None:
        super().resume_writing()
        if self._stalled is not None:
            self._stalled.cancel()

    def cut(self, why: str) -> None:
        """Abort the connection."""
        self._stop_clock()
        self.all.closed(self)
        if not self.transport.is_closing():
            self.all.count_cut(why)
            self.transport.abort()

    @contextmanager
    def _held_back(self) -> Iterator[None]:
        """Do not count an upload as slow or idle while it is the gateway that makes it wait."""
        cycle = self.cycle
        if self.pipeline or self._refused or not cycle.more_body:  # Any running clock is not this upload's.
            yield
            return
        self._stop_clock()
        self.all.mark_busy(self)
        try:
            yield
        finally:
            if cycle.more_body and not self.transport.is_closing():
                self._start_clock()
                self.all.mark_idle(self, between=False)

    def _await_request(self) -> None:
        self._body = 0
        self._start_clock()
        self.all.mark_idle(self, between=False)

    def _start_clock(self) -> None:
        self._stop_clock()
        self._progress = 0
        self._deadline = self.loop.call_later(self.all.limits.receive_s, self._refuse_slow)

    def _stop_clock(self) -> None:
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None


def _raise_file_limit(wanted: int) -> int:
    """Raise the soft limit on open files to the hard one. Return how many of the wanted files are allowed."""
    if sys.platform == "win32":
        return wanted
    import resource  # noqa: PLC0415 - not on Windows

    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for soft in (hard, 2 * wanted):  # macOS refuses an unlimited soft limit.
        with suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
            break
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return wanted if soft == resource.RLIM_INFINITY else min(wanted, soft)


def _give_up_on_silence(transport: Any, seconds: float) -> None:
    """Let the kernel close a connection if the peer stops acknowledging data, for example after a power failure."""
    sock = transport.get_extra_info("socket")
    if sock is not None and sock.family in (socket.AF_INET, socket.AF_INET6):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        if sys.platform == "linux":
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(1000 * seconds))
