"""Run the gateway's HTTP server until a signal stops it."""

import gc
import socket
from collections.abc import Callable
from ipaddress import ip_address
from typing import Final

import uvicorn

from heimdall.errors import CaptureError
from heimdall.infra.malloc import keep_freed_buffers
from heimdall_apps.gateway.app import make_app
from heimdall_apps.gateway.connections import Connections
from heimdall_apps.gateway.options import GatewayOptions
from heimdall_apps.gateway.service import Gateway
from heimdall_apps.web.server import BACKLOG, UvicornServer, listening, on_end, url_of

_COLLECT_AFTER: Final = 50_000
"""Number of allocations between garbage collections.

With Python's default, the collector takes a fifth of each job's time and finds no cycles.
"""
_GRACE_S: Final = 25
"""Time to finish pending requests at shutdown. Kubernetes kills the process after 30 s."""


async def serve(options: GatewayOptions, host: str, port: int, on_ready: Callable[[str], None]) -> None:
    """Serve until SIGINT or SIGTERM, then finish pending requests.

    Args:
        port: the port to listen on, or 0 for any free port.
        on_ready: called with the URL once the gateway is listening.

    Raises:
        PortUnavailable: the address is not available.
        CaptureError: the address would give others access without tokens.
    """
    gateway = Gateway(options)
    with listening(host, port) as listener:
        _check_exposed(listener, options)
        connections = Connections(options.limits, gateway.metrics, options.origins)
        connections.claim_files()
        gateway.metrics.connections.set_function(lambda: connections.count)
        server = UvicornServer(
            uvicorn.Config(
                make_app(gateway),
                http=connections.protocol(),
                ws="none",
                lifespan="on",
                backlog=BACKLOG,
                log_config=None,
                access_log=False,
                server_header=False,
                proxy_headers=False,
                timeout_keep_alive=options.limits.idle_s,
                timeout_graceful_shutdown=_GRACE_S,
            )
        )

        def end() -> None:
            server.should_exit = True
            gateway.hub.end()

        on_end(end)
        on_ready(url_of(listener))
        gc.freeze()
        gc.set_threshold(_COLLECT_AFTER)
        keep_freed_buffers()
        await server.serve(sockets=[listener])


def _check_exposed(listener: socket.socket, options: GatewayOptions) -> None:
    host = listener.getsockname()[0]
    if options.tokens is None and not ip_address(host).is_loopback:
        raise CaptureError(f"--host {host}: with --no-auth, anybody on that network could submit jobs: omit it")
