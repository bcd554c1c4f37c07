"""HTTP server for metrics, health checks and model information. Read-only, and on loopback by default."""

import asyncio
import errno
import socket
import time
from collections.abc import Awaitable, Callable
from inspect import isawaitable
from typing import Any, Final, Protocol, cast

import orjson
import structlog
from aiohttp import web
from prometheus_client import CONTENT_TYPE_LATEST

from worker.runtime.errors import SettingRefused, Unavailable

log = structlog.get_logger(__name__)

type Renderer[ContentT] = Callable[[], ContentT | Awaitable[ContentT]]
"""Callable that returns an endpoint's content, directly or as an awaitable."""
Pages = dict[str, Renderer[Any]]

MAX_CONNECTIONS: Final = 64
"""Maximum number of open connections. The oldest is closed to make room, so health checks always get through."""
CONNECTION_S: Final = 10.0
"""Maximum duration of a connection, seconds.

Requests are answered within milliseconds, so this only affects clients that send their request too slowly, or do not
read the response.
"""
_IDLE_S: Final = 5.0
_RELEASED_S: Final = 3.0
_PAUSE_S: Final = 0.1


class Rendered(Protocol):
    """Interface of a source of Prometheus metrics, for one or several processes."""

    def render(self) -> bytes | Awaitable[bytes]:
        """Return the metrics in the Prometheus text format. Raises `Unavailable` if there are none."""


class Checks(Protocol):
    """Health checks of one or several processes. Each returns a list of problems."""

    def live(self) -> list[str] | Awaitable[list[str]]:
        """Return the reasons why the process should be restarted, if any."""

    def ready(self) -> list[str] | Awaitable[list[str]]:
        """Return the reasons why the worker is not consuming jobs, if any."""

    def startup(self) -> list[str] | Awaitable[list[str]]:
        """Return the reasons why start-up has not finished, if any."""


class HttpServer:
    """HTTP server of a worker.

    Args:
        metrics: served at `/metrics`.
        probes: served at `/health/*`.
        pages: JSON content by path.
    """

    def __init__(self, metrics: Rendered, probes: Checks, pages: Pages) -> None:
        app = web.Application()
        app.router.add_get("/metrics", _metrics(metrics.render))
        for name, check in (("live", probes.live), ("ready", probes.ready), ("startup", probes.startup)):
            app.router.add_get(f"/health/{name}", _health(check))
        for path, page in pages.items():
            app.router.add_get(path, _page(page))
        self._runner = web.AppRunner(
            app, access_log=None, handle_signals=False, shutdown_timeout=1.0, keepalive_timeout=_IDLE_S
        )
        self._connections: dict[_LimitedConnection, None] = {}
        self._server: asyncio.Server | None = None

    async def start(self, host: str, port: int) -> int:
        """Listen on a TCP port.

        Returns:
            The port, which the system chooses if 0 is given.

        Raises:
            SettingRefused: the address is invalid, in use, or not one of this machine.
        """
        await self._runner.setup()
        try:
            self._server = await self._listen(host, port)
        except (OSError, UnicodeError) as error:  # UnicodeError: the host is not a valid host name.
            raise SettingRefused(
                f"cannot listen on HEIMDALL_HTTP_HOST {host!r}, HEIMDALL_HTTP_PORT {port} ({error}): choose an "
                "address of this machine, and a free port"
            ) from error
        bound_port = int(self._server.sockets[0].getsockname()[1])
        log.info("http.listening", host=host, port=bound_port)
        return bound_port

    async def _listen(self, host: str, port: int) -> asyncio.Server:
        """Bind the port, retrying briefly if it is in use.

        After a restart, a child of the previous process may hold the port for a moment.
        """
        deadline = time.monotonic() + _RELEASED_S
        while True:
            try:
                return await asyncio.get_running_loop().create_server(self._accept, host, port)
            except OSError as error:
                if error.errno != errno.EADDRINUSE or time.monotonic() > deadline:
                    raise
                await asyncio.sleep(_PAUSE_S)

    async def start_privately(self, address: str) -> None:
        """Listen on a Unix socket, for the other processes of this worker.

        Args:
            address: starts with a zero byte, which selects Linux's abstract namespace: no file remains afterwards.
        """
        await self._runner.setup()
        listener = socket.socket(socket.AF_UNIX)
        listener.bind(address)
        self._server = await asyncio.get_running_loop().create_unix_server(self._accept, sock=listener)

    async def close(self) -> None:
        """Stop listening."""
        if self._server is not None:
            self._server.close()
        await self._runner.cleanup()

    def _accept(self) -> asyncio.Protocol:
        assert self._runner.server is not None
        return _LimitedConnection(self._runner.server(), self._connections)


class _LimitedConnection(asyncio.Protocol):
    """Wrapper around aiohttp's protocol that limits the lifetime and the number of connections.

    aiohttp itself waits indefinitely for a request, and accepts any number of connections.

    Args:
        handler: aiohttp's protocol for this connection.
        open_: all open connections, the oldest first.
    """

    def __init__(self, handler: Any, open_: dict[_LimitedConnection, None]) -> None:
        self._handler = handler
        self._open = open_
        self._transport: asyncio.Transport | None = None  # uvloop's transport is not a subclass of asyncio's.
        self._ends: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._ends = asyncio.get_running_loop().call_later(CONNECTION_S, self.abort)
        while len(self._open) >= MAX_CONNECTIONS:
            next(iter(self._open)).abort()
        self._open[self] = None
        self._handler.connection_made(transport)

    def connection_lost(self, exc: Exception | None) -> None:
        self._forget()
        self._handler.connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        self._handler.data_received(data)

    def eof_received(self) -> None:
        self._handler.eof_received()

    def pause_writing(self) -> None:
        self._handler.pause_writing()

    def resume_writing(self) -> None:
        self._handler.resume_writing()

    def abort(self) -> None:
        """Close the connection immediately."""
        self._forget()
        if self._transport is not None:
            self._transport.abort()

    def _forget(self) -> None:
        self._open.pop(self, None)
        if self._ends is not None:
            self._ends.cancel()


def _metrics(render: Renderer[bytes]) -> Callable[[web.Request], Any]:
    async def handle(_: web.Request) -> web.Response:
        return web.Response(body=await _rendered(render), headers={"Content-Type": CONTENT_TYPE_LATEST})

    return handle


def _health(check: Renderer[list[str]]) -> Callable[[web.Request], Any]:
    async def handle(_: web.Request) -> web.Response:
        problems = await _rendered(check)
        body = {"status": "unavailable" if problems else "ok", "problems": problems}
        return web.Response(status=503 if problems else 200, body=orjson.dumps(body), content_type="application/json")

    return handle


def _page(page: Renderer[Any]) -> Callable[[web.Request], Any]:
    async def handle(_: web.Request) -> web.Response:
        # One numpy value that is added to a metric makes its sum a numpy value for good.
        body = orjson.dumps(await _rendered(page), option=orjson.OPT_SERIALIZE_NUMPY)
        return web.Response(body=body, content_type="application/json")

    return handle


async def _rendered[ContentT](render: Renderer[ContentT]) -> ContentT:
    """Return an endpoint's content. If that is unavailable, end the request with status 503."""
    try:
        content = render()
        return await content if isawaitable(content) else content
    except Unavailable as error:
        raise web.HTTPServiceUnavailable(text=f"{error}\n") from None
