"""ASGI middleware for all routes: refuses requests from other web sites, and counts responses."""

import time
from collections.abc import Collection
from typing import Final

from starlette.datastructures import Headers
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from heimdall.gateway.metrics import GatewayMetrics
from heimdall.gateway.problems import GatewayProblem

_LOOPBACK: Final = ("localhost", "127.0.0.1", "[::1]")


class Watch:
    """The outermost ASGI middleware.

    Args:
        app: the wrapped application.
        metrics: counts responses.
        origins: foreign web origins that may call.
        loopback_only: whether there are no tokens. Then only loopback host names are accepted, which prevents DNS
            rebinding.
    """

    def __init__(self, app: ASGIApp, metrics: GatewayMetrics, origins: Collection[str], *, loopback_only: bool) -> None:
        self._app, self._metrics, self._origins, self._loopback_only = app, metrics, origins, loopback_only

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle a request."""
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        started, status = time.perf_counter(), 499
        head_only = scope["method"] == "HEAD"
        if head_only:
            scope = {**scope, "method": "GET"}

        async def noted(message: Message) -> None:
            nonlocal status
            if message["type"] == "http.response.start":
                status = message["status"]
                await send(message)
                if head_only:  # End the response here, because an event stream would never end.
                    await send({"type": "http.response.body"})
            elif not head_only:
                await send(message)

        try:
            refusal = self._refusal(Headers(scope=scope))
            await (self._app if refusal is None else refusal.response())(scope, receive, noted)
        finally:
            route = getattr(scope.get("route"), "path", "none")
            self._metrics.requests.labels(route, str(status)).inc()
            self._metrics.seconds.labels(route).observe(time.perf_counter() - started)

    def _refusal(self, headers: Headers) -> GatewayProblem | None:
        host = headers.get("host", "").lower()
        if self._loopback_only and host and _name(host) not in _LOOPBACK:  # Browsers always send a host.
            return GatewayProblem(
                "forbidden",
                f"without tokens, the gateway must be addressed by a name of this machine, such as {_LOOPBACK[0]}",
            )
        origin = headers.get("origin")
        if origin is None or origin in self._origins or origin.partition("://")[2] == host:
            return None
        if headers.get("sec-fetch-site") == "same-origin":  # Behind a proxy that changes the host.
            return None
        return GatewayProblem("forbidden", "pages of this origin are not allowed: add it with --cors-origin")


def _name(host: str) -> str:
    return host if host.endswith("]") else host.rpartition(":")[0] or host
