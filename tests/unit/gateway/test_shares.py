"""Tests for per-caller quotas, which limit each caller to half of the gateway's capacity."""

import pytest
from fastapi import Request

from heimdall.gateway.bodies import Bodies
from heimdall.gateway.events import EventHub
from heimdall.gateway.options import GatewayLimits
from heimdall.gateway.problems import GatewayProblem
from heimdall.gateway.tokens import Caller, Role

URL = "amqp://localhost"


def request(body: bytes) -> Request:
    """Build a POST request with the given body."""

    async def receive() -> dict[str, object]:
        return {"type": "http.request", "body": body}

    return Request({"type": "http", "method": "POST", "headers": []}, receive)


async def test_one_caller_cannot_use_more_than_half_of_the_body_buffer() -> None:
    """A caller at its byte quota gets status 429 while other callers are served, and all bytes are released."""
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


async def test_one_caller_cannot_open_more_than_half_of_the_event_streams() -> None:
    """A caller at its stream quota gets status 429, while another caller can still open a stream."""
    mallory, alice = (Caller(name, Role.SUBMIT, URL, name) for name in ("mallory", "alice"))
    hub = EventHub(URL, 4)
    for _ in range(2):
        await hub.open(mallory, None, None)
    with pytest.raises(GatewayProblem) as refused:
        await hub.open(mallory, None, None)
    assert refused.value.status == 429
    await hub.open(alice, None, None)
    assert hub.listening == 3
