"""Tests for the background tasks that feed events to the live map."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any

import pytest

from heimdall.client.transport.subscriber import RawEvent
from heimdall.infra.tasks import cancel_all
from heimdall_apps.map.feeds import Feeds, receiving
from heimdall_apps.map.state import LiveState, MapLimits
from tests.support.waiting import until
from tests.unit.heimdall_apps.map.test_state import fix


async def test_unexpected_feed_error_is_shown_and_retried(monkeypatch: pytest.MonkeyPatch) -> None:
    """The event feed reports an unexpected error and reconnects, instead of leaving the map empty for ever."""
    attempts: list[str | None] = []

    async def listen(*_: Any, **__: Any) -> AsyncIterator[RawEvent]:
        attempts.append(feeds.lost)
        if len(attempts) == 1:
            raise KeyError("it")
        yield fix()

    monkeypatch.setattr("heimdall_apps.map.feeds.listen", listen)
    monkeypatch.setattr("heimdall_apps.map.feeds._RETRY_S", 0.01)
    feeds = Feeds("amqp://127.0.0.1:1/", LiveState(MapLimits()))
    async with receiving(feeds):
        await until(lambda: feeds.state.results > 0)
    assert attempts[1] == "no events are received: 'it'"


async def test_task_that_swallows_its_cancellation_is_cancelled_again():
    """Cancellation is repeated, so that the map and the gateway always exit on SIGTERM."""

    async def connecting():
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        await asyncio.Event().wait()

    task = asyncio.create_task(connecting())
    await asyncio.sleep(0)
    await cancel_all({task}, again_s=0.01)
    assert task.cancelled()
