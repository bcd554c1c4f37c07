"""What the HTTP servers of the map and the gateway share. Needs uvicorn, which the extras of both contain."""

import asyncio
import signal
import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

import uvicorn

from heimdall.errors import CaptureError

BACKLOG: Final = 4096
"""Connections that wait to be accepted. uvicorn sets its own limit again when it starts."""


class HttpServer(uvicorn.Server):
    """A uvicorn server without its own signal handling, which would raise the signals again after shutdown."""

    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Leave the signals to the caller."""
        yield


@contextmanager
def listening(host: str, port: int) -> Iterator[socket.socket]:
    """Listen before the server starts, so that its port is known.

    Args:
        host: address to listen on.
        port: port to listen on; 0 = any free port.

    Raises:
        CaptureError: the address is not available.
    """
    try:
        family, _, _, _, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
        listener = socket.create_server(address[:2], family=family, backlog=BACKLOG)
    except (OSError, UnicodeError) as error:
        reason = getattr(error, "strerror", None) or error
        raise CaptureError(f"--host {host} --port {port}: {reason}; --port 0 takes a free one") from None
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
