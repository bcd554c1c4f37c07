"""Tests for per-caller quotas, which limit each caller to half of the gateway's capacity."""

import pytest

from heimdall_apps.gateway.events import EventHub
from heimdall_apps.gateway.problems import GatewayProblem
from heimdall_apps.gateway.tokens import Caller, Role

URL = "amqp://localhost"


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
