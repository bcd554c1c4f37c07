"""Tests for how the gateway handles pipelined, oversized and incomplete HTTP requests."""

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
    """Run a server that replies to every request without reading its body, and yield the server's address."""
    config = Config(PlainTextResponse("ok"), ws="none", log_config=None)
    protocol = Connections(limits, GatewayMetrics()).protocol()
    server = await asyncio.get_running_loop().create_server(lambda: protocol(config, ServerState(), {}), "127.0.0.1", 0)
    async with server, asyncio.timeout(60):
        yield server.sockets[0].getsockname()


@asynccontextmanager
async def connected() -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    """Start a test server with the default limits and yield a connection to it."""
    async with serving(GatewayLimits()) as address:
        reader, writer = await asyncio.open_connection(*address)
        yield reader, writer
        writer.close()


async def test_many_pipelined_upgrade_requests_are_all_answered() -> None:
    """A thousand Upgrade requests in one read do not exceed the recursion limit, although each restarts the parser."""
    async with connected() as (reader, writer):
        writer.write(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n" * COUNT)
        for _ in range(COUNT):
            assert (await reader.readuntil(b"\r\n\r\nok")).startswith(b"HTTP/1.1 200 OK")


@pytest.mark.parametrize("endless", [b"x" * 60_000, b"x: " + b"y" * 60_000 + b"\r\n"])
@pytest.mark.parametrize("body", [b"0\r\n", b"1\r\nz\r\n0\r\n"])
async def test_size_of_chunked_trailers_is_limited(body: bytes, endless: bytes) -> None:
    """Endless trailers close the connection, so an unauthenticated client cannot use them to exhaust memory."""
    async with connected() as (_, writer):
        writer.write(CHUNKED + body + b"x: ")
        with suppress(ConnectionError):
            for _ in range(1_000):
                writer.write(endless)
                await writer.drain()
            pytest.fail("60 MB were read")


async def test_long_chunked_body_does_not_count_towards_the_header_limit() -> None:
    """In a chunked request, the header limit applies only to the bytes between chunks of the body."""
    async with connected() as (reader, writer):
        for _ in range(2):
            writer.write(CHUNKED + (b"1000\r\n" + b"x" * 4096 + b"\r\n") * 100 + b"0\r\nx: y\r\n\r\n")
            assert (await reader.readuntil(b"\r\n\r\nok")).startswith(b"HTTP/1.1 200 OK")


async def test_body_sent_after_the_response_does_not_hold_a_connection_slot() -> None:
    """A connection that has had its response counts as idle and can be evicted, so it cannot block the gateway."""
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


async def test_connect_method_is_rejected() -> None:
    """CONNECT gets status 400, although the HTTP parser treats it as an upgrade even without an Upgrade header."""
    async with connected() as (reader, writer):
        writer.write(b"CONNECT / HTTP/1.1\r\nHost: a\r\n\r\n")
        assert (await reader.read()).startswith(b"HTTP/1.1 400")


@pytest.mark.parametrize("end", [b"\r\n\r\n", b""])
@pytest.mark.parametrize("size", [33_000, 1_000_000])
async def test_oversized_request_headers_get_status_431(size: int, end: bytes) -> None:
    """Oversized headers get status 431 whether or not they are complete, and the client can finish sending first."""
    async with connected() as (reader, writer):
        writer.write(b"GET / HTTP/1.1\r\nHost: a\r\nX: " + b"x" * size + end)
        await writer.drain()
        head, _, body = (await reader.read()).partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 431 ")
    assert json.loads(body)["code"] == "too_large"
