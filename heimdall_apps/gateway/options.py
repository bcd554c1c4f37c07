"""Options of the gateway."""

from dataclasses import dataclass
from typing import Final

from heimdall.client.transport.job_message import MAX_BODY_BYTES
from heimdall.wire.job import ROUTING_KEY
from heimdall_apps.gateway.tokens import Tokens

DEFAULT_TIMEOUT_S: Final = 30.0
HOLD_BACK: Final = "heimdall.hold_back"
"""Key in a request's ASGI scope. It gives a context manager for a time in which the application reads no body."""
_MIB: Final = 1024 * 1024


@dataclass(frozen=True, slots=True)
class GatewayLimits:
    """Resource limits of one gateway.

    Attributes:
        body_bytes: maximum size of a request body.
        held_bytes: maximum total size of the bodies in memory; one token may use half of it.
        waiting_uploads: uploads that may wait for that memory. Each connection meanwhile buffers up to 320 KiB.
        in_flight: requests of one token that may be pending at a time.
        connections: connections served at a time; the same number may be queued.
        streams: event streams open at a time; one token may use half of them.
        head_bytes: maximum size of the request line and headers.
        receive_s: time within which a request, or the next part of its body, must arrive.
        idle_s: maximum time between two requests on a connection. Common clients and load balancers give up sooner.
        stall_s: time after which a client that does not read its response is disconnected.
    """

    body_bytes: int = MAX_BODY_BYTES
    held_bytes: int = 256 * _MIB
    waiting_uploads: int = 2000
    in_flight: int = 2000
    connections: int = 4000
    streams: int = 500
    head_bytes: int = 32 * 1024
    receive_s: float = 20.0
    idle_s: int = 75
    stall_s: float = 20.0


@dataclass(frozen=True, slots=True)
class GatewayOptions:
    """Options of one gateway.

    Attributes:
        url: the broker's URL with the gateway's own credentials, which must allow subscribing to events.
        redis_url: the URL of the Redis server that stores the outcomes.
        worker_url: the HTTP address of a worker or load balancer. If None, model information is read from Redis.
        tokens: the callers and their roles. None disables authentication, which is only allowed on loopback.
        origins: the web origins that may make cross-origin requests.
        timeout_s: default time to wait for a reply.
        routing_key: selects the workers that receive the jobs, and whose model the `/model` endpoints describe.
    """

    url: str
    redis_url: str
    worker_url: str | None = None
    tokens: Tokens | None = None
    origins: tuple[str, ...] = ()
    timeout_s: float = DEFAULT_TIMEOUT_S
    limits: GatewayLimits = GatewayLimits()
    routing_key: str = ROUTING_KEY
