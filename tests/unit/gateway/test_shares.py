"""One caller takes at most half of what a gateway holds for all."""

import pytest
from fastapi import Request

from heimdall.gateway.bodies import Bodies
from heimdall.gateway.events import EventHub
from heimdall.gateway.options import GatewayLimits
from heimdall.gateway.problems import GatewayProblem
from heimdall.gateway.tokens import Caller, Role

URL = "amqp://localhost"


def request(body: bytes) -> Request:
    """A request with a body."""

    async def receive() -> dict[str, object]:
        return {"type": "http.request", "body": body}

    return Request({"type": "http", "method": "POST", "headers": []}, receive)


async def test_bodies() -> None:
    """Whoever holds half of the bytes must wait; another's body is still taken, and all is given back."""
    bodies = Bodies(GatewayLimits(body_bytes=100, held_bytes=100))
    with bodies.reading(request(b"x" * 50), "mallory") as first:
        await first.read()
        with bodies.reading(request(b"x"), "mallory") as second, pytest.raises(GatewayProblem) as refused:
            await second.read()
        assert refused.value.status == 429
        with bodies.reading(request(b"x" * 50), "alice") as other:
            assert len(await other.read()) == 50
            assert bodies.held == 100
    assert bodies.held == 0


async def test_streams() -> None:
    """Whoever has half of the streams gets no further one; another does."""
    mallory, alice = (Caller(name, Role.SUBMIT, URL, name) for name in ("mallory", "alice"))
    hub = EventHub(URL, 4)
    for _ in range(2):
        await hub.open(mallory, None, None)
    with pytest.raises(GatewayProblem) as refused:
        await hub.open(mallory, None, None)
    assert refused.value.status == 429
    await hub.open(alice, None, None)
    assert hub.listening == 3
