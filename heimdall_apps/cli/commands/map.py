"""`heimdall map`: show live results on a map in the browser."""

import logging
import re
from importlib.util import find_spec
from typing import Annotated, Final

import typer
from yarl import URL

from heimdall.client.outcomes import Outcomes
from heimdall.client.transport.channel import check_url
from heimdall.errors import CaptureError
from heimdall_apps.cli.console.exits import ExitCode, command_app, reporting_errors
from heimdall_apps.cli.console.messages import label_library_log, showing_log, stderr
from heimdall_apps.cli.options import parameters as p
from heimdall_apps.cli.options.parameters import URL_HELP, option
from heimdall_apps.map.feeds import Feeds
from heimdall_apps.map.state import LiveState, MapLimits
from heimdall_apps.web.access import given_token, new_token
from heimdall_apps.web.event_loop import run_server

logger = logging.getLogger(__name__)

_EXTRA: Final = ".[map]"
_DEFAULT_PORT: Final = 8080
_LIMITS: Final = MapLimits()

Url = Annotated[str, option("--amqp-url --url --amqp URL", URL_HELP, envvar="HEIMDALL_AMQP_URL")]
Redis = Annotated[
    str | None,
    option(
        "--redis-url --redis URL",
        "URL of the workers' Redis. With it, the map starts with the latest stored results.",
        envvar="HEIMDALL_REDIS_URL",
    ),
]
Host = Annotated[str, option("--host HOST", "Address to listen on.")]
Port = Annotated[int, option("--port PORT", "Port to listen on; 0 = any free port.", ge=0, le=65535)]
Keep = Annotated[int, option("--keep N", "Number of fixes to keep per session.", ge=1, le=2000)]
Forget = Annotated[
    float,
    option("--forget SECONDS", "Remove sessions, receivers and errors from the map once they are this old.", ge=1),
]
TileUrl = Annotated[
    str,
    option("--tiles URL", "URL of a tile server, with {z}, {x} and {y}; default: none."),
]
AllowHost = Annotated[
    list[str] | None,
    option(
        "--allow-host NAME",
        "Another host name under which the map may be opened, for example behind a proxy. Repeatable.",
    ),
]
Attribution = Annotated[str, option("--attribution TEXT", "Copyright notice of the tiles.")]


app = command_app()


@app.command(
    epilog="Exit codes: 0 ended by Ctrl-C; 2 wrong option, or NiceGUI is absent; 3 no broker. "
    "Example: heimdall map --port 8080 --keep 200",
)
def map_command(  # noqa: PLR0913 - a command's options
    *,
    url: Url = p.DEFAULT_URL,
    redis: Redis = None,
    host: Host = "127.0.0.1",
    port: Port = _DEFAULT_PORT,
    keep: Keep = _LIMITS.fixes_per_session,
    forget: Forget = _LIMITS.forget_s,
    tiles: TileUrl = "",
    attribution: Attribution = "",
    allow_host: AllowHost = None,
    no_auth: p.NoAuth = False,
) -> None:
    """Show live results on a map in the browser."""
    messages = stderr()
    label_library_log()
    with reporting_errors(messages), showing_log(messages):
        check_url(url)
        _check_tiles(tiles)
        names = [_host(name) for name in allow_host or ()]
        token = None if no_auth else given_token() or new_token()
        _check_extra()
        from heimdall_apps.map.page import Tiles  # noqa: PLC0415 - needs the extra
        from heimdall_apps.map.server import Listen, serve  # noqa: PLC0415

        feeds = Feeds(url, LiveState(MapLimits(fixes_per_session=keep, forget_s=forget)), outcomes=_outcomes(redis))

        def ready(page: str) -> None:
            typer.echo(f"map: {page}")
            messages.print(f"showing results from {feeds.broker}; press Ctrl-C to stop", style="dim", soft_wrap=True)

        run_server(serve(feeds, Listen(host, port, names, token), Tiles(tiles, attribution), ready))
    raise typer.Exit(ExitCode.DONE)


def _outcomes(url: str | None) -> Outcomes | None:
    """Return the store of earlier results. The map also works without it, so an unusable one is only reported."""
    try:
        return Outcomes(url) if url else None
    except CaptureError as error:
        logger.warning("earlier results are not shown: %s", error)
        return None


def _host(name: str) -> str:
    """Normalise an `--allow-host` value to the host name that a browser sends."""
    try:
        host = URL(name if "://" in name else f"//{name}").raw_host or ""
    except ValueError:
        host = ""
    if not re.fullmatch(r"[a-z0-9._:-]+", host):
        raise CaptureError(f"--allow-host {name}: it must be a single host name, such as map.example")
    return host


def _check_extra() -> None:
    if find_spec("nicegui") is None:
        raise CaptureError(f"the map needs NiceGUI, which is not installed: pip install '{_EXTRA}'")


def _check_tiles(url: str) -> None:
    missing = [part for part in ("{z}", "{x}", "{y}") if url and part not in url]
    if missing:
        raise CaptureError(
            f"--tiles {url}: the URL lacks {', '.join(missing)}; write it like "
            f"https://tiles.example/{{z}}/{{x}}/{{y}}.png"
        )
