"""Tests for the Host and Origin checks of the map server."""

from typing import Any

import httpx
import pytest
from starlette.responses import PlainTextResponse

from heimdall_apps.map.server import Listen, guarded


async def status_of(kind: str, *headers: tuple[str, str], host: str = "127.0.0.1", names: tuple[str, ...] = ()) -> Any:
    """Return the HTTP status of a request or, for a WebSocket, the type of the first ASGI message sent."""
    sent: list[Any] = []

    async def app(scope: Any, receive: Any, send: Any) -> None:
        if kind == "websocket":
            await send({"type": "websocket.accept"})
        else:
            await send({"type": "http.response.start", "status": 200, "headers": []})

    async def send(message: Any) -> None:
        sent.append(message)

    raw = [(name.lower().encode(), value.encode()) for name, value in headers]
    await guarded(app, Listen(host, 0, names, None))({"type": kind, "headers": raw}, None, send)
    return sent[0].get("status", sent[0]["type"])


@pytest.mark.parametrize(
    "host", ["127.0.0.1:8080", "localhost:8080", "LocalHost", "[::1]:8080", "192.0.2.7", "map.lan:80"]
)
async def test_ip_addresses_and_configured_host_names_are_allowed(host: str) -> None:
    """IP addresses and localhost are always allowed, and other host names only if they are configured."""
    assert await status_of("http", ("Host", host), names=("map.lan",)) == 200


@pytest.mark.parametrize(
    "host", ["evil.example", "evil.example:8080", "127.0.0.1.evil.example", "", "a b", "localhost@evil"]
)
async def test_unknown_host_header_is_rejected(host: str) -> None:
    """Unknown hosts are rejected for both HTTP and WebSockets, to prevent DNS rebinding."""
    assert await status_of("http", ("Host", host)) == 403
    assert await status_of("websocket", ("Host", host)) == "websocket.close"


async def test_listening_host_is_an_allowed_origin_only_on_the_same_port() -> None:
    """The host name that the server listens on is allowed, but an origin on another port of that host is not."""
    address = ("Host", "radio.lan:8080")
    for port, fate in (("8080", "accept"), ("9090", "close")):
        assert await status_of("websocket", address, ("Origin", f"http://radio.lan:{port}"), host="Radio.lan") == (
            f"websocket.{fate}"
        )


async def test_request_without_a_host_header_is_rejected() -> None:
    """A request without a Host header gets status 403, although HTTP/1.0 permits it."""
    assert await status_of("http") == 403


@pytest.mark.parametrize("origin", ["http://evil.example", "null", "http://127.0.0.1:9090", "https://198.51.100.1"])
async def test_cross_origin_websocket_is_rejected(origin: str) -> None:
    """Other origins are rejected, including other ports on the same machine."""
    assert await status_of("websocket", ("Host", "127.0.0.1:8080"), ("Origin", origin)) == "websocket.close"


@pytest.mark.parametrize(
    ("host", "origin"),
    [
        ("127.0.0.1:8080", "http://127.0.0.1:8080"),
        ("[::1]:8080", "http://[::1]:8080"),
        ("127.0.0.1:8080", "https://map.lan"),
    ],
)
async def test_same_origin_websocket_is_accepted(host: str, origin: str) -> None:
    """The origin must match the requested address or, behind a proxy, a configured name."""
    assert await status_of("websocket", ("Host", host), ("Origin", origin), names=("map.lan",)) == "websocket.accept"


async def test_link_with_the_token_sets_the_cookie_that_everything_else_needs():
    """The cookie is not the token, which also opens the gateway. Only the probe is open."""
    app = guarded(PlainTextResponse("ok"), Listen("127.0.0.1", 0, (), "secret-0123456789"))
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://localhost") as browser:
        paths = "/", "/?token=wrong", "/?token=ü", "/health/ready", "/?token=secret-0123456789", "/other"
        assert [(await browser.get(path)).status_code for path in paths] == [403, 403, 403, 200, 200, 200]
        assert "secret" not in str(dict(browser.cookies))
