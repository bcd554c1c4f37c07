"""Tests for how the gateway handles pipelined, oversized and incomplete HTTP requests."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from unittest.mock import Mock, patch

import pytest
from starlette.responses import PlainTextResponse
from starlette.types import Receive, Scope, Send
from uvicorn import Config
from uvicorn.server import ServerState

from heimdall_apps.gateway.connections import Connections
from heimdall_apps.gateway.metrics import GatewayMetrics
from heimdall_apps.gateway.options import HOLD_BACK, GatewayLimits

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


@pytest.fixture
async def stopped_clock() -> AsyncIterator[None]:
    """Stop the event loop's clock, so that only `Upload.send` advances it."""
    loop = asyncio.get_running_loop()
    with patch.object(loop, "time", return_value=loop.time()):
        yield


class Upload:
    """An endless upload to an application that reads it, over a transport that records the response."""

    def __init__(self, connections: Connections) -> None:
        self.transport = Mock(get_extra_info=lambda _: None, is_closing=lambda: False)
        self.is_held = True
        config = Config(self._read, interface="asgi3", ws="none", log_config=None)
        self._protocol = connections.protocol()(config, ServerState(), {})
        self._protocol.connection_made(self.transport)
        self._protocol.data_received(
            b"POST / HTTP/1.1\r\nHost: a\r\nOrigin: https://page.example\r\nContent-Length: 16000000\r\n\r\n"
        )

    async def _read(self, scope: Scope, receive: Receive, _send: Send) -> None:
        self.scope = scope
        while (await receive())["type"] != "http.disconnect":
            pass
        self.is_held = False

    async def send(self, bytes_per_s: int, seconds: int) -> None:
        """Send a part of the body at a steady rate."""
        for _ in range(10 * seconds):
            self._protocol.data_received(bytes(bytes_per_s // 10))
            asyncio.get_running_loop().time.return_value += 0.1
            await asyncio.sleep(0)


@pytest.mark.usefixtures("stopped_clock")
async def test_upload_with_a_share_of_a_thin_link_is_not_cut() -> None:
    """An eighth of 500 kbit/s is enough, for several times the time limit."""
    upload = Upload(Connections(GatewayLimits(), GatewayMetrics()))
    await upload.send(500_000 // 8 // 8, seconds=60)
    upload.transport.write.assert_not_called()
    upload.transport.abort.assert_not_called()


@pytest.mark.parametrize(("first_bytes", "bytes_per_s"), [(0, 0), (0, 500), (8_000_000, 4_000)])
@pytest.mark.usefixtures("stopped_clock")
async def test_trickling_uploads_get_status_408(
    first_bytes: int, bytes_per_s: int, caplog: pytest.LogCaptureFixture
) -> None:
    """A large body needs more progress. Memory is freed at once, the connection later, and one warning is logged."""
    metrics = GatewayMetrics()
    connections = Connections(GatewayLimits(), metrics)
    for _ in range(2):
        upload = Upload(connections)
        await upload.send(first_bytes, seconds=1)
        await upload.send(bytes_per_s, seconds=21)
        head, _, body = upload.transport.write.call_args.args[0].partition(b"\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 408 ")
        assert json.loads(body).items() >= {"code": "timeout", "reason": "slow_upload", "retriable": True}.items()
        assert not upload.is_held
        upload.transport.abort.assert_not_called()
        await upload.send(100_000, seconds=5)
        upload.transport.abort.assert_called_once()
    assert b'cut_connections_total{why="slow"} 2' in metrics.render()
    assert caplog.text.count("sent status 408") == 1


@pytest.mark.parametrize(("origin", "is_allowed"), [("https://page.example", True), ("https://other.example", False)])
@pytest.mark.usefixtures("stopped_clock")
async def test_allowed_page_can_read_status_408(origin: str, *, is_allowed: bool) -> None:
    """A browser hides a response that lacks the CORS header."""
    upload = Upload(Connections(GatewayLimits(), GatewayMetrics(), [origin]))
    await upload.send(0, seconds=21)
    head = upload.transport.write.call_args.args[0].partition(b"\r\n\r\n")[0].split(b"\r\n")
    assert (b"access-control-allow-origin: https://page.example" in head) is is_allowed
    assert b"retry-after: 1" in head


@pytest.mark.parametrize(
    ("hard", "most_open", "warns"), [(256, 224, True), (1024, 960, True), (5000, 4936, False), (1 << 20, 8000, False)]
)
async def test_connections_stay_below_the_limit_on_open_files(
    hard: int, most_open: int, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, *, warns: bool
) -> None:
    """The soft limit is raised first. Some connections can always queue, so that idle ones make room."""
    limits = [(min(1024, hard), hard)]
    monkeypatch.setattr("resource.getrlimit", lambda _: limits[-1])
    monkeypatch.setattr("resource.setrlimit", lambda _, new: limits.append(new))
    connections = Connections(GatewayLimits(), GatewayMetrics())
    connections.claim_files()
    assert limits[-1] == (hard, hard)
    assert connections._most_served + connections._most_queued == most_open
    assert connections._most_queued >= most_open // 8
    assert ("ulimit" in caplog.text) is warns


@pytest.mark.parametrize(("bytes_per_s", "is_evicted"), [(100_000, True), (1_000_000, False)])
@pytest.mark.usefixtures("stopped_clock")
async def test_only_a_slow_upload_gives_way_to_a_waiting_client(bytes_per_s: int, *, is_evicted: bool) -> None:
    """Progress that renews the time limit is not enough to keep others out."""
    connections = Connections(GatewayLimits(connections=1), GatewayMetrics())
    upload, _waiting = Upload(connections), Upload(connections)
    await upload.send(bytes_per_s, seconds=2)
    assert upload.transport.abort.called is is_evicted


@pytest.mark.usefixtures("stopped_clock")
async def test_upload_is_not_slow_while_the_gateway_holds_it_back() -> None:
    """Its time limit begins anew when its turn comes."""
    upload = Upload(Connections(GatewayLimits(), GatewayMetrics()))
    await upload.send(0, seconds=15)
    with upload.scope[HOLD_BACK]():
        await upload.send(0, seconds=60)
    await upload.send(0, seconds=19)
    upload.transport.write.assert_not_called()
    await upload.send(0, seconds=2)
    assert upload.transport.write.call_args.args[0].startswith(b"HTTP/1.1 408 ")
