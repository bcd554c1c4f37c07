"""A connection that receives from one queue and settles its messages (AMQP 1.0, parts 2 and 5)."""

import asyncio
import ssl
import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Any, Final
from uuid import uuid4

from yarl import URL

from heimdall.client.transport.channel import vhost_of
from heimdall_apps.cli.commands.dead.amqp10.values import Described, Reader, Symbol, encode

_SASL_HEADER: Final = b"AMQP\x03\x01\x00\x00"
_AMQP_HEADER: Final = b"AMQP\x00\x01\x00\x00"
_AMQP_FRAME, _SASL_FRAME = 0, 1

_OPEN, _BEGIN, _ATTACH, _FLOW, _TRANSFER, _DISPOSITION = 0x10, 0x11, 0x12, 0x13, 0x14, 0x15
_DETACH, _END, _CLOSE = 0x16, 0x17, 0x18
_SOURCE, _TARGET, _ACCEPTED, _RELEASED = 0x28, 0x29, 0x24, 0x26
_SASL_INIT, _SASL_OUTCOME = 0x41, 0x44

_MAX_FRAME: Final = 2**20
_WINDOW: Final = 2**31 - 1
_SERIAL: Final = 2**32
"""Value at which transfer IDs and delivery counts wrap around (AMQP 1.0, part 2, section 2.8.10)."""
_STEP_TIMEOUT_S: Final = 15.0
_PORTS: Final = {"amqp": 5672, "amqps": 5671}
_DEFAULT_LOGIN: Final = "guest"


class Amqp10Error(Exception):
    """Raised when the broker rejects a request or does not support AMQP 1.0."""


@dataclass(frozen=True, slots=True)
class Received:
    """A received message.

    Attributes:
        delivery_id: the ID with which the message is settled.
        octets: the message's encoded sections.
    """

    delivery_id: int
    octets: bytes


class Amqp10Receiver:
    """A receiving link on a queue, created by `open_receiver`. Closing it requeues all unsettled messages."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        self._incoming_id = 0
        """Id of the next transfer in this session."""
        self._delivery_count = 0
        """The link's `delivery-count`, which AMQP 1.0 uses for flow control.

        The broker sets the initial value, and each delivered message adds one. When the link is drained, its unused
        credit is added as well.
        """

    async def take(self, count: int) -> list[Received]:
        """Receive up to `count` messages, stopping early if the queue is empty.

        Raises:
            Amqp10Error: the broker closed the link.
            OSError, EOFError, TimeoutError: the connection was lost.
        """
        drain = True  # The broker returns unused credit, which shows the end of the queue.
        self._send(_FLOW, [self._incoming_id, _WINDOW, 0, _WINDOW, 0, self._delivery_count, count, None, drain])
        self._delivery_count = (self._delivery_count + count) % _SERIAL
        received: list[Received] = []
        while len(received) < count:
            performative, payload = await self._next()
            if performative.descriptor == _TRANSFER:
                received.append(Received(performative.value[1], await self._whole(performative, payload)))
            elif performative.descriptor == _FLOW and performative.value[5:6] == [self._delivery_count]:
                break
        return received

    def accept(self, delivery_id: int) -> None:
        """Remove a message from the queue."""
        self._settle(delivery_id, delivery_id, _ACCEPTED)

    def release(self, first: int, last: int) -> None:
        """Return messages to the queue in one command, which keeps their order."""
        self._settle(first, last, _RELEASED)

    async def flush(self) -> None:
        """Wait until everything is written."""
        await self._writer.drain()

    async def close(self) -> None:
        """Close the connection, and wait until the broker has processed all earlier frames."""
        try:
            self._send(_CLOSE, [])
            with suppress(Amqp10Error):
                while True:
                    await self._next()
        finally:
            self._writer.close()

    def beat(self) -> None:
        """Send a heartbeat."""
        self._writer.write(struct.pack(">IBBH", 8, 2, _AMQP_FRAME, 0))

    async def log_in(self, user: str, password: str) -> None:
        """Authenticate with SASL PLAIN, then exchange the AMQP protocol header (section 5.3)."""
        await self._greet(_SASL_HEADER)
        await self._next()
        self._send(_SASL_INIT, [Symbol("PLAIN"), f"\0{user}\0{password}".encode()], _SASL_FRAME)
        outcome, _ = await self._next()
        if outcome.descriptor != _SASL_OUTCOME or outcome.value[0] != 0:
            raise Amqp10Error("the broker rejects the credentials")
        await self._greet(_AMQP_HEADER)

    async def attach(self, vhost: str, queue: str) -> float | None:
        """Open the connection, session and link. Return the broker's idle timeout in seconds, if it has one."""
        self._send(_OPEN, [f"heimdall-{uuid4().hex[:8]}", f"vhost:{vhost}", _MAX_FRAME])
        opened, _ = await self._expect(_OPEN)
        self._send(_BEGIN, [None, 0, _WINDOW, _WINDOW])
        begun, _ = await self._expect(_BEGIN)
        self._incoming_id = begun.value[1]
        source = Described(_SOURCE, [f"/queues/{URL.build(path=queue).raw_path}"])
        self._send(_ATTACH, ["heimdall dead", 0, True, None, None, source, Described(_TARGET, [])])
        attached, _ = await self._expect(_ATTACH)
        self._delivery_count = attached.value[9]
        (idle_ms,) = opened.value[4:5] or [None]
        return idle_ms / 1000 if idle_ms else None

    def _settle(self, first: int, last: int, state: int) -> None:
        settled = True
        self._send(_DISPOSITION, [True, first, last, settled, Described(state, [])])

    async def _whole(self, transfer: Described, payload: bytes) -> bytes:
        while any(transfer.value[5:6]):  # `more`: the message continues in the next frame.
            transfer, more = await self._expect(_TRANSFER)
            payload += more
        return payload

    async def _greet(self, header: bytes) -> None:
        self._writer.write(header)
        async with asyncio.timeout(_STEP_TIMEOUT_S):
            answer = await self._reader.readexactly(len(header))
        if answer != header:
            raise Amqp10Error("the broker does not support AMQP 1.0, which needs RabbitMQ 4.0 or later")

    async def _expect(self, descriptor: int) -> tuple[Described, bytes]:
        while True:
            performative, payload = await self._next()
            if performative.descriptor == descriptor:
                return performative, payload

    async def _next(self) -> tuple[Described, bytes]:
        """Read the next performative and the payload after it."""
        async with asyncio.timeout(_STEP_TIMEOUT_S):
            body = b""
            while not body:  # An empty frame is a heartbeat.
                size, offset, _, _ = struct.unpack(">IBBH", await self._reader.readexactly(8))
                body = (await self._reader.readexactly(size - 8))[4 * offset - 8 :]
        reader = Reader(body)
        performative = reader.value()
        if performative.descriptor in (_DETACH, _END, _CLOSE):
            raise Amqp10Error(_condition(performative.value))
        if performative.descriptor == _TRANSFER:
            self._incoming_id = (self._incoming_id + 1) % _SERIAL
        return performative, body[reader.at :]

    def _send(self, descriptor: int, fields: list[Any], kind: int = _AMQP_FRAME) -> None:
        body = encode(Described(descriptor, fields))
        self._writer.write(struct.pack(">IBBH", len(body) + 8, 2, kind, 0) + body)


@asynccontextmanager
async def open_receiver(url: URL, queue: str) -> AsyncIterator[Amqp10Receiver]:
    """Connect to the broker, and yield a receiving link on a queue.

    Args:
        url: the broker's URL, in the same form as for AMQP 0-9-1.

    Raises:
        Amqp10Error: the broker refuses.
        OSError, EOFError, TimeoutError: no connection.
    """
    port = url.port or _PORTS[url.scheme]
    async with asyncio.timeout(_STEP_TIMEOUT_S):
        reader, writer = await asyncio.open_connection(url.host, port, ssl=_tls(url))
    receiver = Amqp10Receiver(reader, writer)
    beats: asyncio.Task[None] | None = None
    try:
        await receiver.log_in(url.user or _DEFAULT_LOGIN, url.password or _DEFAULT_LOGIN)
        idle_s = await receiver.attach(vhost_of(url), queue)
        beats = asyncio.create_task(_beat(receiver, idle_s)) if idle_s else None
        yield receiver
        await receiver.close()
    finally:
        if beats is not None:
            beats.cancel()
        writer.close()


async def _beat(receiver: Amqp10Receiver, idle_s: float) -> None:
    while True:
        await asyncio.sleep(idle_s / 2)
        receiver.beat()


def _tls(url: URL) -> ssl.SSLContext | None:
    if url.scheme != "amqps":
        return None
    cafile, capath, cadata = (url.query.get(name) for name in ("cafile", "capath", "cadata"))
    context = ssl.create_default_context(cafile=cafile, capath=capath, cadata=cadata)
    if "certfile" in url.query:
        context.load_cert_chain(url.query["certfile"], url.query.get("keyfile"))
    return context


def _condition(fields: Any) -> str:
    """Return the peer's error message from the fields of a close, detach or end frame."""
    error = next((value.value for value in fields if isinstance(value, Described)), None)
    description = " ".join(str(word) for word in error[:2] if word) if isinstance(error, list) else ""
    return description or "the broker closed the link or the connection"
