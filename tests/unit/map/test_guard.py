"""Access checks of the map's server."""

from typing import Any

import pytest

from heimdall.map.server import Listen, guarded


async def status_of(kind: str, *headers: tuple[str, str], host: str = "127.0.0.1", names: tuple[str, ...] = ()) -> Any:
    """Return the status of a request, or the fate of a websocket."""
    sent: list[Any] = []

    async def app(scope: Any, receive: Any, send: Any) -> None:
        if kind == "websocket":
            await send({"type": "websocket.accept"})
        else:
            await send({"type": "http.response.start", "status": 200, "headers": []})

    async def send(message: Any) -> None:
        sent.append(message)

    raw = [(name.lower().encode(), value.encode()) for name, value in headers]
    await guarded(app, Listen(host, 0, names))({"type": kind, "headers": raw}, None, send)
    return sent[0].get("status", sent[0]["type"])


@pytest.mark.parametrize(
    "host", ["127.0.0.1:8080", "localhost:8080", "LocalHost", "[::1]:8080", "192.0.2.7", "map.lan:80"]
)
async def test_it_answers_to_addresses_and_its_names(host: str) -> None:
    """IP addresses are always allowed, host names only if configured."""
    assert await status_of("http", ("Host", host), names=("map.lan",)) == 200


@pytest.mark.parametrize(
    "host", ["evil.example", "evil.example:8080", "127.0.0.1.evil.example", "", "a b", "localhost@evil"]
)
async def test_a_foreign_name_is_refused(host: str) -> None:
    """Protects against DNS rebinding, for HTTP and websockets."""
    assert await status_of("http", ("Host", host)) == 403
    assert await status_of("websocket", ("Host", host)) == "websocket.close"


async def test_the_name_that_it_listens_on_is_its_own() -> None:
    """Only for its own page; one on another port of that name is foreign."""
    address = ("Host", "radio.lan:8080")
    for port, fate in (("8080", "accept"), ("9090", "close")):
        assert await status_of("websocket", address, ("Origin", f"http://radio.lan:{port}"), host="Radio.lan") == (
            f"websocket.{fate}"
        )


async def test_no_host_at_all_is_refused() -> None:
    """HTTP/1.0 allows such requests, but they are refused."""
    assert await status_of("http") == 403


@pytest.mark.parametrize("origin", ["http://evil.example", "null", "http://127.0.0.1:9090", "https://198.51.100.1"])
async def test_a_foreign_page_is_refused(origin: str) -> None:
    """This includes pages on other ports of the same machine."""
    assert await status_of("websocket", ("Host", "127.0.0.1:8080"), ("Origin", origin)) == "websocket.close"


@pytest.mark.parametrize(
    ("host", "origin"),
    [
        ("127.0.0.1:8080", "http://127.0.0.1:8080"),
        ("[::1]:8080", "http://[::1]:8080"),
        ("127.0.0.1:8080", "https://map.lan"),
    ],
)
async def test_its_own_page_is_answered(host: str, origin: str) -> None:
    """The origin must match the requested address or, behind a proxy, a configured name."""
    assert await status_of("websocket", ("Host", host), ("Origin", origin), names=("map.lan",)) == "websocket.accept"
