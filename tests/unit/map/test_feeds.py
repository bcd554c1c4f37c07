"""The map's background tasks."""

from collections.abc import AsyncIterator
from typing import Any

import pytest

from heimdall.map import feeds
from heimdall.map.feeds import Heard
from heimdall.map.state import LiveState, MapLimits
from heimdall.wire.events import COMPLETE, CompleteEvent
from tests.unit.client.fakes import eventually, result


async def test_an_unexpected_error_is_shown_and_passes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the page would say for ever that nobody publishes."""
    attempts: list[str | None] = []

    async def follow(*_: Any, **__: Any) -> AsyncIterator[CompleteEvent]:
        attempts.append(heard.lost)
        if len(attempts) == 1:
            raise KeyError("it")
        yield CompleteEvent(event=COMPLETE, timestamp="2026-01-09T15:00:03Z", data=result("job-1"))

    monkeypatch.setattr(feeds, "follow", follow)
    monkeypatch.setattr(feeds, "_RETRY_S", 0.01)
    heard = Heard("amqp://127.0.0.1:1/", LiveState(MapLimits()))
    async with feeds.hearing(heard):
        await eventually(lambda: heard.state.results > 0)
    assert attempts[1] == "no events are received: 'it'"
