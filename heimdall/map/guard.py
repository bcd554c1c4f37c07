"""Protect the map's server against DNS rebinding and foreign web pages.

The page has no login, and any web site can make a browser send requests to a server on this machine. The browser does
not let the site read the responses, unless the site's own host name resolves to this machine (DNS rebinding). Requests
are therefore refused unless they name `localhost`, an IP address or an allowed host. The same-origin policy does not
cover WebSockets, so their origin must be this page.
"""

import re
from collections.abc import Awaitable, Callable, Collection, MutableMapping
from ipaddress import ip_address
from typing import Any, Final
from urllib.parse import urlsplit

Scope = MutableMapping[str, Any]
App = Callable[[Scope, Any, Any], Awaitable[None]]

_LOCAL: Final = "localhost"
_HOST: Final = re.compile(r"(\[[0-9A-Fa-f:.]+\]|[A-Za-z0-9._-]+)(?::\d{1,5})?")
_POLICY_VIOLATION: Final = 1008
_HEADERS: Final = (
    (b"x-content-type-options", b"nosniff"),
    (b"x-frame-options", b"DENY"),
    (b"referrer-policy", b"no-referrer"),
)


class Guard:
    """ASGI middleware that refuses requests with an unknown host name or from another origin.

    Args:
        app: the protected application.
        host: address or host name that the server listens on; always allowed, like `localhost` and IP addresses.
        names: additional host names, such as those of a proxy, whose pages may connect.
    """

    def __init__(self, app: App, host: str, names: Collection[str]) -> None:
        self._app = app
        self._host = host.lower()
        self._names = frozenset(name.lower() for name in names)

    async def __call__(self, scope: Scope, receive: Any, send: Any) -> None:
        """Handle one request or WebSocket."""
        if scope["type"] not in {"http", "websocket"}:
            await self._app(scope, receive, send)
            return
        refusal = self._refusal(dict(scope["headers"]))
        if refusal is None:
            await self._app(scope, receive, _with_headers(send))
        elif scope["type"] == "websocket":
            await send({"type": "websocket.close", "code": _POLICY_VIOLATION, "reason": refusal})
        else:
            await _refuse(send, refusal)

    def _refusal(self, headers: dict[bytes, bytes]) -> str | None:
        host = headers.get(b"host", b"").decode("latin-1").lower()
        if not self._knows(host):
            return "this host name is not allowed: open the map by its address, or add the name with --allow-host"
        origin = headers.get(b"origin", b"").decode("latin-1").lower()
        if origin and not self._is_own(origin, host):
            return "requests from other pages are not allowed"
        return None

    def _is_own(self, origin: str, host: str) -> bool:
        """Whether an origin is this page; behind a proxy its host may differ from the request's."""
        where = urlsplit(origin)
        return where.netloc == host or (where.hostname or "") in self._names

    def _knows(self, host: str) -> bool:
        found = _HOST.fullmatch(host)
        if found is None:
            return False
        name = found[1].strip("[]")
        return name in (_LOCAL, self._host) or name in self._names or _is_address(name)


def _is_address(name: str) -> bool:
    try:
        ip_address(name)
    except ValueError:
        return False
    return True


def _with_headers(send: Any) -> Any:
    async def sending(message: Scope) -> None:
        if message["type"] == "http.response.start":
            message["headers"] = [*message.get("headers", ()), *_HEADERS]
        await send(message)

    return sending


async def _refuse(send: Any, why: str) -> None:
    await send({"type": "http.response.start", "status": 403, "headers": [(b"content-type", b"text/plain")]})
    await send({"type": "http.response.body", "body": why.encode()})
