"""Connections of clients that ask for more than one answer at once, or never finish a request."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import pytest
from starlette.responses import PlainTextResponse
from uvicorn import Config
from uvicorn.server import ServerState

from heimdall.gateway.connections import Connections
from heimdall.gateway.metrics import GatewayMetrics
from heimdall.gateway.options import GatewayLimits

COUNT = 1_000
CHUNKED = b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"


@asynccontextmanager
async def serving(limits: GatewayLimits) -> AsyncIterator[tuple[str, int]]:
    """A server that answers every request at once, without its body."""
    config = Config(PlainTextResponse("ok"), ws="none", log_config=None)
    protocol = Connections(limits, GatewayMetrics()).protocol()
    server = await asyncio.get_running_loop().create_server(lambda: protocol(config, ServerState(), {}), "127.0.0.1", 0)
    async with server, asyncio.timeout(60):
        yield server.sockets[0].getsockname()


@asynccontextmanager
async def connected() -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    """A connection to such a server."""
    async with serving(GatewayLimits()) as address:
        reader, writer = await asyncio.open_connection(*address)
        yield reader, writer
        writer.close()


async def test_many_upgrades_in_one_read_are_all_answered() -> None:
    """Each leaves the rest of what was read to be parsed again; more of them than Python can nest calls."""
    async with connected() as (reader, writer):
        writer.write(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n" * COUNT)
        for _ in range(COUNT):
            assert (await reader.readuntil(b"\r\n\r\nok")).startswith(b"HTTP/1.1 200 OK")


@pytest.mark.parametrize("endless", [b"x" * 60_000, b"x: " + b"y" * 60_000 + b"\r\n"])
@pytest.mark.parametrize("body", [b"0\r\n", b"1\r\nz\r\n0\r\n"])
async def test_headers_after_a_body_are_limited_too(body: bytes, endless: bytes) -> None:
    """A body in chunks may end with headers, which would otherwise fill the memory, even without a token."""
    async with connected() as (_, writer):
        writer.write(CHUNKED + body + b"x: ")
        with suppress(ConnectionError):
            for _ in range(1_000):
                writer.write(endless)
                await writer.drain()
            pytest.fail("60 MB were read")


async def test_a_long_body_in_chunks_is_not_limited_as_a_head() -> None:
    """Only what stands between two parts of the body counts."""
    async with connected() as (reader, writer):
        for _ in range(2):
            writer.write(CHUNKED + (b"1000\r\n" + b"x" * 4096 + b"\r\n") * 100 + b"0\r\nx: y\r\n\r\n")
            assert (await reader.readuntil(b"\r\n\r\nok")).startswith(b"HTTP/1.1 200 OK")


async def test_a_body_after_its_answer_does_not_keep_the_place() -> None:
    """The connection is idle, and makes room like any other. Otherwise such clients could block the gateway."""
    async with serving(GatewayLimits(connections=1)) as address:
        reader, writer = await asyncio.open_connection(*address)
        writer.write(b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\n")
        await reader.readuntil(b"\r\n\r\nok")
        writer.write(b"x")
        other_reader, other = await asyncio.open_connection(*address)
        other.write(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
        async with asyncio.timeout(10):
            await other_reader.readuntil(b"\r\n\r\nok")
        writer.close()
        other.close()


async def test_connect_is_refused() -> None:
    """The parser takes it for an upgrade, with or without the header."""
    async with connected() as (reader, writer):
        writer.write(b"CONNECT / HTTP/1.1\r\nHost: a\r\n\r\n")
        assert (await reader.read()).startswith(b"HTTP/1.1 400")


@pytest.mark.parametrize("end", [b"\r\n\r\n", b""])
@pytest.mark.parametrize("size", [33_000, 1_000_000])
async def test_a_head_over_the_limit_gets_431(size: int, end: bytes) -> None:
    """Whether it comes in one read or in many, and is complete or not; the client may finish sending first."""
    async with connected() as (reader, writer):
        writer.write(b"GET / HTTP/1.1\r\nHost: a\r\nX: " + b"x" * size + end)
        await writer.drain()
        head, _, body = (await reader.read()).partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 431 ")
    assert json.loads(body)["code"] == "too_large"
