"""`heimdall gateway`: offer jobs, results and events over HTTP."""

from pathlib import Path
from typing import Annotated, Final

import typer
from yarl import URL

from heimdall.client.transport.channel import check_routing_key, check_url
from heimdall.client.transport.job_message import MAX_BODY_BYTES
from heimdall.errors import CaptureError
from heimdall.infra.decoding import decode_text
from heimdall.inputs.text.documents import read_bytes
from heimdall.wire.job import ROUTING_KEY
from heimdall_apps.cli.console.exits import ExitCode, command_app, reporting_errors
from heimdall_apps.cli.console.messages import label_library_log, showing_log, stderr
from heimdall_apps.cli.options import parameters as p
from heimdall_apps.cli.options.parameters import option
from heimdall_apps.gateway.options import DEFAULT_TIMEOUT_S, GatewayLimits, GatewayOptions
from heimdall_apps.gateway.tokens import one_token, read_tokens
from heimdall_apps.web.access import TOKEN_VARIABLE, given_token, new_token
from heimdall_apps.web.event_loop import run_server

_EXTRA: Final = ".[gateway]"
_PORT: Final = 8090
_DEFAULTS: Final = GatewayLimits()
_limit: Final = p.panel("Limits")
_LOCAL_FILE: Final = "null"
"""The `Origin` header that a browser sends for a web page opened from a local file."""

Redis = Annotated[str, option("--redis-url --redis URL", "URL of the workers' Redis.", envvar="HEIMDALL_REDIS_URL")]
RoutingKey = Annotated[str, option("--routing-key KEY", p.ROUTING_KEY_HELP, envvar="HEIMDALL_GATEWAY_ROUTING_KEY")]
Host = Annotated[
    str,
    option(
        "--host HOST",
        "Address to listen on. With --no-auth, it must be a loopback address.",
        envvar="HEIMDALL_GATEWAY_HOST",
    ),
]
Port = Annotated[
    int,
    option("--port PORT", "Port to listen on; 0 = any free port.", envvar="HEIMDALL_GATEWAY_PORT", ge=0, le=65535),
]
TokensFile = Annotated[
    Path | None,
    option(
        "--tokens FILE",
        f"TOML file with tokens and permissions. Default: the one token in {TOKEN_VARIABLE}, or a new one.",
        envvar="HEIMDALL_GATEWAY_TOKENS_FILE",
    ),
]
TokensText = Annotated[str | None, typer.Option(envvar="HEIMDALL_GATEWAY_TOKENS", hidden=True, show_default=False)]
WorkerUrl = Annotated[
    str | None,
    option(
        "--worker-url URL",
        "Serve the /model/* endpoints from this worker's HTTP server, instead of from Redis.",
        envvar="HEIMDALL_GATEWAY_WORKER_URL",
    ),
]
Origins = Annotated[
    list[str] | None,
    option(
        "--cors-origin ORIGIN",
        "Allow cross-origin requests (CORS) from this origin. Repeatable.",
        envvar="HEIMDALL_GATEWAY_CORS_ORIGINS",
    ),
]
Timeout = Annotated[
    float,
    option(
        "--timeout SECONDS",
        "Time limit for a worker's reply, in seconds.",
        envvar="HEIMDALL_GATEWAY_TIMEOUT_S",
        ge=1,
        le=60,
    ),
]
MaxBody = Annotated[
    int,
    _limit(
        "--max-body-bytes BYTES",
        "Maximum size of a request, in bytes.",
        envvar="HEIMDALL_GATEWAY_MAX_BODY_BYTES",
        ge=1024,
        le=MAX_BODY_BYTES,
    ),
]
MaxConnections = Annotated[
    int,
    _limit(
        "--max-connections N",
        "Maximum number of connections; idle ones are closed to make room.",
        envvar="HEIMDALL_GATEWAY_MAX_CONNECTIONS",
        ge=10,
    ),
]
ReceiveTimeout = Annotated[
    float,
    _limit(
        "--receive-timeout SECONDS",
        "Seconds within which a request, or a further 16 KiB of its body (more above 1 MiB), must arrive.",
        envvar="HEIMDALL_GATEWAY_RECEIVE_TIMEOUT_S",
        ge=0.5,
    ),
]
KeepAlive = Annotated[
    int,
    _limit(
        "--keep-alive SECONDS",
        "Seconds that an idle connection stays open. Set it above your load balancer's idle timeout.",
        envvar="HEIMDALL_GATEWAY_KEEP_ALIVE_S",
        ge=1,
    ),
]
app = command_app()


@app.command(
    epilog="Exit codes: 0 ended by SIGTERM or Ctrl-C; 2 wrong option, or FastAPI is absent. "
    "Example: heimdall gateway --port 8090 --tokens tokens.toml --host 0.0.0.0",
)
def gateway(  # noqa: PLR0913 - a command's options
    *,
    url: p.Url = p.DEFAULT_URL,
    redis: Redis = p.DEFAULT_REDIS_URL,
    routing_key: RoutingKey = ROUTING_KEY,
    host: Host = "127.0.0.1",
    port: Port = _PORT,
    tokens: TokensFile = None,
    tokens_text: TokensText = None,
    no_auth: p.NoAuth = False,
    worker_url: WorkerUrl = None,
    cors_origin: Origins = None,
    timeout: Timeout = DEFAULT_TIMEOUT_S,
    max_body_bytes: MaxBody = _DEFAULTS.body_bytes,
    max_connections: MaxConnections = _DEFAULTS.connections,
    receive_timeout: ReceiveTimeout = _DEFAULTS.receive_s,
    keep_alive: KeepAlive = _DEFAULTS.idle_s,
) -> None:
    """Serve jobs, results and events over HTTP."""
    messages = stderr()
    label_library_log()
    with reporting_errors(messages), showing_log(messages):
        check_url(url)
        try:
            from heimdall_apps.gateway.server import serve  # noqa: PLC0415 - needs the extra
        except ImportError as error:
            raise CaptureError(
                f"the gateway needs packages that are not installed ({error}): pip install '{_EXTRA}'"
            ) from None
        text = _tokens(tokens, tokens_text)
        if no_auth and text is not None:
            raise CaptureError("--no-auth contradicts --tokens and HEIMDALL_GATEWAY_TOKENS: omit one of them")
        made, known = None, None if text is None else read_tokens(text, url)
        if known is None and not no_auth:
            known = one_token(given_token() or (made := new_token()), url)
        options = GatewayOptions(
            url=url,
            redis_url=redis,
            routing_key=check_routing_key(routing_key),
            worker_url=_worker_url(worker_url),
            tokens=known,
            origins=tuple(_origin(origin.strip()) for given in cors_origin or () for origin in given.split(",")),
            timeout_s=timeout,
            limits=GatewayLimits(
                body_bytes=max_body_bytes, connections=max_connections, receive_s=receive_timeout, idle_s=keep_alive
            ),
        )

        def ready(address: str) -> None:
            typer.echo(f"gateway: {address}")
            if made is not None:
                typer.echo(f"export {TOKEN_VARIABLE}={made}")

        run_server(serve(options, host, port, ready))
    raise typer.Exit(ExitCode.DONE)


def _origin(url: str) -> str:
    """Normalise a URL to the origin that a browser sends: lower case, without a path or a default port."""
    try:
        return url if url == _LOCAL_FILE else str(URL(url).origin())
    except ValueError:
        raise CaptureError(f"--cors-origin {url}: it must be a single origin, such as https://map.example") from None


def _worker_url(url: str | None) -> str | None:
    try:
        return p.check_http(url)
    except typer.BadParameter:  # The message omits the URL, because it may contain a password.
        raise CaptureError("--worker-url must be a URL such as http://host:port or https://host:port") from None


def _tokens(file: Path | None, text: str | None) -> str | None:
    if file is None:
        return text or None
    where = f"--tokens {file}"
    return decode_text(read_bytes(file, where), where)
