"""The gateway's metrics. Label values come from fixed sets."""

import time
from typing import Final

from prometheus_client import CONTENT_TYPE_LATEST, CollectorRegistry, Counter, Gauge, Histogram, generate_latest
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from heimdall_apps.gateway.problems import CLIENT_CLOSED

CONTENT_TYPE: Final = CONTENT_TYPE_LATEST
_SECONDS: Final = (0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 30.0)


class GatewayMetrics:
    """The gateway's Prometheus metrics, in their own registry."""

    def __init__(self) -> None:
        self._registry = CollectorRegistry()
        self.requests = self._counter("requests", "Requests answered, by route and status.", "route", "status")
        self.seconds = Histogram(
            "heimdall_gateway_request_seconds",
            "Time until the response is complete.",
            ("route",),
            buckets=_SECONDS,
            registry=self._registry,
        )
        self.in_flight = self._gauge("in_flight", "Jobs waiting for a worker's reply.")
        self.streams = self._gauge("event_streams", "Open event streams.")
        self.held = self._gauge("held_bytes", "Memory used by request bodies, their jobs, and large responses.")
        self.connections = self._gauge("connections", "Open connections.")
        self.cut = self._counter("cut_connections", "Connections closed by the gateway, by reason.", "why")

    def render(self) -> bytes:
        """Return the metrics in the Prometheus text format."""
        return generate_latest(self._registry)

    def _counter(self, name: str, text: str, *labels: str) -> Counter:
        return Counter(f"heimdall_gateway_{name}", text, labels, registry=self._registry)

    def _gauge(self, name: str, text: str) -> Gauge:
        return Gauge(f"heimdall_gateway_{name}", text, registry=self._registry)


class CountResponses:
    """ASGI middleware that counts and times responses. It also answers HEAD, as GET without the body."""

    def __init__(self, app: ASGIApp, metrics: GatewayMetrics) -> None:
        self._app, self._metrics = app, metrics

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle a request."""
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        started, status = time.perf_counter(), CLIENT_CLOSED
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
            await self._app(scope, receive, noted)
        finally:
            route = getattr(scope.get("route"), "path", "none")
            self._metrics.requests.labels(route, str(status)).inc()
            self._metrics.seconds.labels(route).observe(time.perf_counter() - started)
