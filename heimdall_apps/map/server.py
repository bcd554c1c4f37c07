"""The map's HTTP server. Needs NiceGUI."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from ipaddress import ip_address
from typing import Final
from urllib.parse import urlsplit

import uvicorn
from fastapi import FastAPI
from nicegui import ui
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp

from heimdall.client.options import DEFAULT_TIMEOUT_S
from heimdall.client.transport.channel import nodes_of
from heimdall.infra.rabbitmq.connect import as_it_is, connect
from heimdall_apps.map.feeds import Feeds, receiving
from heimdall_apps.map.login import READY_PATH, Login
from heimdall_apps.map.page import Tiles, serve_page
from heimdall_apps.web.access import link_to
from heimdall_apps.web.server import Guard, UvicornServer, listening, on_end, url_of

_CLOSE_S: Final = 2
_HISTORY: Final = 50
"""Number of messages kept for replay when a browser reconnects. A page that missed more is reloaded."""

_RECONNECT_S: Final = 60.0
"""How long a page may be disconnected, such as on a sleeping phone, before it is reloaded and loses its state."""
_HEADERS: Final = [
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    ("referrer-policy", "no-referrer"),
]
_REFUSALS: Final = {
    "host": "this host name is not allowed: open the map by its address, or add the name with --allow-host",
    "origin": "requests from other pages are not allowed",
}


@dataclass(frozen=True, slots=True)
class Listen:
    """The address on which the map's server listens.

    Attributes:
        port: port to listen on, or 0 for any free port.
        names: allowed host names, in addition to `localhost`, IP addresses and `host`.
        token: the token that a visitor needs, or None to admit everybody.
    """

    host: str
    port: int
    names: Sequence[str]
    token: str | None


async def serve(feeds: Feeds, listen: Listen, tiles: Tiles, on_ready: Callable[[str], None]) -> None:
    """Serve the page until SIGINT or SIGTERM.

    Args:
        feeds: the data to show; updated while the page is served.
        listen: the address and the allowed host names.
        tiles: the map's background.
        on_ready: called with the page's URL when it can be opened.

    Raises:
        PortUnavailable: the address is not available.
        CaptureError: the broker's URL is not valid.
        BrokerUnreachable: the broker is unreachable at startup, or rejects the credentials.
    """
    with listening(listen.host, listen.port) as listener:
        await _check_broker(feeds.url)
        serve_page(feeds, tiles)
        web = FastAPI(openapi_url=None)
        web.add_route(READY_PATH, lambda _: PlainTextResponse(feeds.trouble or "ok", 503 if feeds.trouble else 200))
        ui.run_with(
            web,
            title="Heimdall: live map",
            show_welcome_message=False,
            message_history_length=_HISTORY,
            reconnect_timeout=_RECONNECT_S,
        )
        config = uvicorn.Config(
            guarded(web, listen), headers=_HEADERS, log_level="warning", timeout_graceful_shutdown=_CLOSE_S
        )
        server = UvicornServer(config)
        on_end(partial(setattr, server, "should_exit", True))
        on_ready(link_to(url_of(listener), listen.token))
        async with receiving(feeds):
            await server.serve(sockets=[listener])


def guarded(app: ASGIApp, listen: Listen) -> ASGIApp:
    """Wrap the app to ask for the token, and to accept only `localhost`, IP addresses and the allowed host names."""
    return Guard(
        app if listen.token is None else Login(app, listen.token),
        lambda host: host in ("localhost", listen.host.lower(), *listen.names) or _is_address(host),
        lambda headers: urlsplit(headers["origin"]).hostname in listen.names,  # Behind a proxy that changes the host.
        lambda refused: PlainTextResponse(_REFUSALS[refused], 403),
    )


def _is_address(name: str) -> bool:
    try:
        ip_address(name)
    except ValueError:
        return False
    return True


async def _check_broker(url: str) -> None:
    await (await connect(nodes_of(url), as_it_is, timeout=DEFAULT_TIMEOUT_S)).close()
