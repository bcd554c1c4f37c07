"""HTTP server code shared by the live map and the gateway.

It needs uvicorn and Starlette, which are installed with the optional dependencies of either feature.

`UvicornServer` relies on uvicorn's internals, since it overrides `capture_signals`. For that reason, pyproject.toml
bounds uvicorn's version.
"""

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
"""The socket's listen backlog. Pass it to uvicorn too, which sets the backlog again when it starts."""
_HOST: Final = re.compile(r"(?:\[([0-9a-f:.]+)\]|([a-z0-9._-]+))(?::\d{1,5})?")
POLICY_VIOLATION: Final = 1008

Refused = Literal["host", "origin"]


class UvicornServer(uvicorn.Server):
    """A uvicorn server with signal handling disabled, because uvicorn re-raises the signals after shutdown."""

    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Install no signal handlers, so that the application can install its own."""
        yield


class Guard:
    """ASGI middleware that protects a local server against cross-site requests and DNS rebinding.

    A website whose name resolves to this machine could read the responses, so the `Host` header must be a known name.
    Any website can submit forms and open WebSockets, so the `Origin` must be the server's own or an allowed one.

    Args:
        knows_host: tests the host name, which is in lower case without port or brackets, and empty if absent.
        allows_origin: tests the headers of a cross-origin request.
        refusal: builds the response to a rejected request.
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
            app = WebSocketClose(POLICY_VIOLATION) if scope["type"] == "websocket" else self._refusal(refused)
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
    """Yield a listening socket, so that the port is known before the server starts.

    Args:
        port: the port to listen on, or 0 for any free port.

    Raises:
        PortUnavailable: the address is not available.
    """
    try:
        family, _, _, _, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
        listener = socket.create_server(address[:2], family=family, backlog=BACKLOG)
    except (OSError, UnicodeError) as error:
        reason = getattr(error, "strerror", None) or error
        raise PortUnavailable(
            f"--host {host} --port {port}: {reason}; check --host, or choose another port (--port 0 takes any free one)"
        ) from None
    with listener:
        yield listener


def url_of(listener: socket.socket) -> str:
    """Return the HTTP URL of a listening socket."""
    host, port = listener.getsockname()[:2]
    return f"http://[{host}]:{port}/" if ":" in host else f"http://{host}:{port}/"


def on_end(end: Callable[[], None]) -> None:
    """Register `end` as the handler of SIGINT and SIGTERM. Call this from the main thread's event loop."""
    loop = asyncio.get_running_loop()
    for number in (signal.SIGINT, signal.SIGTERM):
        if sys.platform == "win32":  # Its event loops do not handle signals, but wake up for them.
            signal.signal(number, lambda *_: loop.call_soon_threadsafe(end))
        else:
            loop.add_signal_handler(number, end)
