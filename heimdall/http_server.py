"""What the HTTP servers of the map and the gateway share. Needs uvicorn and Starlette, which both extras contain."""

import asyncio
import re
import signal
import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, Literal

import uvicorn
from starlette.datastructures import Headers
from starlette.types import ASGIApp, Receive, Scope, Send
from starlette.websockets import WebSocketClose

from heimdall.errors import PortUnavailable

BACKLOG: Final = 4096
"""Connections that wait to be accepted. uvicorn sets its own limit again when it starts."""
_HOST: Final = re.compile(r"(?:\[([0-9a-f:.]+)\]|([a-z0-9._-]+))(?::\d{1,5})?")
_POLICY_VIOLATION: Final = 1008

Refused = Literal["host", "origin"]


class UvicornServer(uvicorn.Server):
    """A uvicorn server without its own signal handling, which would raise the signals again after shutdown."""

    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Leave the signals to the caller."""
        yield


class Guard:
    """ASGI middleware against other web sites, which can make a browser send requests to a server on this machine.

    A site can read the responses if its own name resolves to this machine (DNS rebinding), so the host name must be a
    known one. It can send forms and open WebSockets in any case, so the origin must be the server's own, or allowed.

    Args:
        knows_host: gets the requested host name in lower case, without port and brackets; empty if there is none.
        allows_origin: gets the headers of a request whose `Origin` is another than the requested host.
        refusal: makes the response to a refused request.
    """

    def __init__(
        self,
        app: ASGIApp,
        knows_host: Callable[[str], bool],
        allows_origin: Callable[[Headers], bool],
        refusal: Callable[[Refused], ASGIApp],
    ) -> None:
        self._app, self._knows_host, self._allows_origin, self._refusal = app, knows_host, allows_origin, refusal

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle a request or a WebSocket."""
        app = self._app
        if scope["type"] != "lifespan" and (refused := self._check(Headers(scope=scope))):
            app = WebSocketClose(_POLICY_VIOLATION) if scope["type"] == "websocket" else self._refusal(refused)
        await app(scope, receive, send)

    def _check(self, headers: Headers) -> Refused | None:
        host, origin = headers.get("host", "").lower(), headers.get("origin")
        parsed = _HOST.fullmatch(host)
        if not self._knows_host(parsed[1] or parsed[2] if parsed else host):
            return "host"
        if origin is None or origin.lower().partition("://")[2] == host or self._allows_origin(headers):
            return None
        return "origin"


@contextmanager
def listening(host: str, port: int) -> Iterator[socket.socket]:
    """Listen before the server starts, so that its port is known.

    Args:
        port: port to listen on; 0 = any free port.

    Raises:
        PortUnavailable: the address is not available.
    """
    try:
        family, _, _, _, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
        listener = socket.create_server(address[:2], family=family, backlog=BACKLOG)
    except (OSError, UnicodeError) as error:
        reason = getattr(error, "strerror", None) or error
        raise PortUnavailable(f"--host {host} --port {port}: {reason}; --port 0 takes a free one") from None
    with listener:
        yield listener


def url_of(listener: socket.socket) -> str:
    """The URL at which a socket is reached."""
    host, port = listener.getsockname()[:2]
    return f"http://[{host}]:{port}/" if ":" in host else f"http://{host}:{port}/"


def on_end(end: Callable[[], None]) -> None:
    """Call a function at SIGINT or SIGTERM; it must be set from the event loop of the main thread."""
    loop = asyncio.get_running_loop()
    for number in (signal.SIGINT, signal.SIGTERM):
        if sys.platform == "win32":  # Its event loops do not handle signals, but wake up for them.
            signal.signal(number, lambda *_: loop.call_soon_threadsafe(end))
        else:
            loop.add_signal_handler(number, end)
