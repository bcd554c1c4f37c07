"""The network connection to one KiwiSDR. It never follows redirects, and never reconnects."""

import asyncio
import secrets
import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Final, Self

from websockets.asyncio.client import ClientConnection, connect
from websockets.exceptions import ConnectionClosed, InvalidStatus, WebSocketException
from yarl import URL

from heimdall.errors import CaptureError
from heimdall.inputs.kiwi.protocol import KEEPALIVE, REFERRAL, Block, Dialogue, ReceiverLost, Status
from heimdall.wire.text import printable

PATIENCE_S: Final = 10.0
"""Timeout for each reply from a KiwiSDR, in seconds.

The timeout is long enough to survive a brief stall of a home internet connection. It is kept short because the recorder
occupies a channel on every other KiwiSDR while it waits.
"""
_PORT: Final = 8073
_AGENT: Final = "Heimdall"
_MOST_STATUS_BYTES: Final = 1 << 16
"""Maximum number of bytes to read from a status page, which normally has about forty short lines."""
_MOST_FRAME_BYTES: Final = 1 << 20
"""Maximum size of a WebSocket frame. It is far above the largest normal frame, the receiver's settings."""
_WAITING_BLOCKS: Final = 2048
"""Number of sample blocks to buffer while waiting for other receivers: 50 s at 20.25 kS/s."""
_KEEPALIVE_S: Final = 1.0
"""Interval between keepalive messages, as in the browser client. A receiver disconnects after 60 s without one."""
_CLOSING_S: Final = 1.0
"""Timeout for the WebSocket closing handshake. It is short because the recording does not depend on it."""


@dataclass(frozen=True, slots=True)
class Address:
    """A receiver's URL and password, with an optional name given by the user."""

    url: URL
    name: str = field(default="", compare=False)
    password: str = field(default="", repr=False, compare=False)

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse `[NAME=][:PASSWORD@]HOST[:PORT]`, or a URL copied from a browser.

        Raises:
            CaptureError: it is not valid.
        """
        name, _, rest = text.strip().partition("=")
        if not rest or any(mark in name for mark in ":/@?"):
            name, rest = "", text.strip()
        with suppress(ValueError):
            url = URL(rest if "://" in rest else f"http://{rest}")
            host = url.raw_host
            if url.scheme in {"http", "https"} and host and host.isprintable() and " " not in host:
                host.encode("idna")
                port = url.explicit_port or (url.port if "://" in rest else _PORT)
                return cls(URL.build(scheme=url.scheme, host=host, port=port), name, url.password or url.user or "")
        raise CaptureError(f"--kiwi {printable(text.rpartition('@')[2])}: it must be HOST:PORT, such as kiwi.lan:8073")

    def __str__(self) -> str:
        return f"{self.url.host_subcomponent}:{self.url.port}"


async def read_status(address: Address, patience_s: float) -> Status:
    """Fetch a receiver's status page, and check that the receiver is available.

    A receiver without a status page is assumed to be available.

    Raises:
        ReceiverLost: the receiver is unreachable or unavailable.
    """
    kind = HTTPSConnection if address.url.scheme == "https" else HTTPConnection
    connection = kind(str(address.url.raw_host), address.url.port, timeout=patience_s)
    sockets: list[socket.socket] = []

    def fetch() -> bytes:
        connection.request("GET", "/status", headers={"User-Agent": _AGENT})
        sockets.append(connection.sock)
        with connection.getresponse() as response:
            if response.getheader("Location"):
                raise ReceiverLost(REFERRAL)
            return response.read(_MOST_STATUS_BYTES) if response.status == HTTPStatus.OK else b""

    thread = ThreadPoolExecutor(1)  # In a shared pool, silent receivers would keep the others waiting.
    try:
        with _explained():
            page = await asyncio.wait_for(asyncio.wrap_future(thread.submit(fetch)), patience_s)
    finally:
        thread.shutdown(wait=False)
        for sock in sockets:  # The socket's timeout is per byte, so a page that drips would hold the thread.
            with suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)
        connection.close()
    return Status.of(page, with_password=bool(address.password))


class Connection:
    """Receives a KiwiSDR's sample blocks in a background task, from construction until `close`."""

    def __init__(self, address: Address, dialogue: Dialogue, patience_s: float) -> None:
        self.dialogue, self._patience_s = dialogue, patience_s
        self._blocks: asyncio.Queue[Block | ReceiverLost] = asyncio.Queue(_WAITING_BLOCKS)
        self._task = asyncio.create_task(self._run(address))

    async def block(self) -> Block:
        """Wait for the next block of samples, and return it.

        Raises:
            ReceiverLost: the connection has failed or ended.
        """
        received = await self._blocks.get()
        if isinstance(received, ReceiverLost):
            raise received
        return received

    async def close(self) -> None:
        """Close the connection, which frees the receiver's channel."""
        self._task.cancel()
        await asyncio.wait([self._task])

    async def _run(self, address: Address) -> None:
        # This path, unlike a browser's, tells the owner that we are a program. Its number only has to be unique.
        url = address.url.with_scheme(address.url.scheme.replace("http", "ws")) / f"{secrets.randbits(31)}/SND"
        try:
            with _explained():
                websocket = await _Direct(
                    str(url),
                    proxy=None,
                    compression=None,
                    user_agent_header=_AGENT,
                    ping_interval=None,
                    open_timeout=self._patience_s,
                    close_timeout=_CLOSING_S,
                    max_size=_MOST_FRAME_BYTES,
                )
                try:
                    await self._talk(websocket)
                finally:
                    await websocket.close()
        except ReceiverLost as error:
            await self._blocks.put(error)

    async def _talk(self, websocket: ClientConnection) -> None:
        commands, alive_s = self.dialogue.commands, time.monotonic()
        while True:
            block = None
            async with asyncio.timeout(self._patience_s):
                while block is None:
                    # A receiver that refuses us says why and closes, so its frames are read even if sending fails.
                    with suppress(ConnectionClosed):
                        while commands:
                            await websocket.send(commands.pop(0))
                    block = self.dialogue.receive(await websocket.recv(decode=False))
            await self._blocks.put(block)
            if time.monotonic() - alive_s >= _KEEPALIVE_S:
                alive_s = time.monotonic()
                commands.append(KEEPALIVE)


class _Direct(connect):
    """A WebSocket connection that does not follow redirects."""

    def process_redirect(self, exc: Exception) -> Exception:
        return exc


@contextmanager
def _explained() -> Iterator[None]:
    """Convert network errors to ReceiverLost, with a readable message."""
    try:
        yield
    except TimeoutError:
        raise ReceiverLost("it does not respond") from None
    except ConnectionClosed:
        raise ReceiverLost("the connection has ended") from None
    except InvalidStatus as error:
        refused = f"it refuses the connection with HTTP status {error.response.status_code}"
        raise ReceiverLost(REFERRAL if "Location" in error.response.headers else refused) from None
    except OSError as error:
        raise ReceiverLost(f"it cannot be reached: {error.strerror or 'the connection has ended'}") from None
    except HTTPException, WebSocketException, ValueError:
        raise ReceiverLost("it does not seem to be a KiwiSDR") from None
