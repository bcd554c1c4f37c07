"""Tests for the gateway's server-sent event streams."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import AsyncMock

import pytest

from heimdall.client.transport.backlog import Backlog
from heimdall.client.transport.subscriber import RawEvent
from heimdall.errors import BrokerUnreachable
from heimdall_apps.gateway import events
from heimdall_apps.gateway.events import EventHub, Listener
from heimdall_apps.gateway.tokens import Caller, Role

CALLER = Caller("everybody", Role.OPERATE, "amqp://localhost", None)


async def reported(listener: Listener, count: int) -> list[bytes]:
    """Return the first line of each of the next `count` frames, skipping the stream's opening frame."""
    frames = listener.frames()
    await anext(frames)
    return [(await anext(frames)).splitlines()[0] for _ in range(count)]


async def test_stream_opened_before_the_broker_connects_gets_a_gap_event() -> None:
    """An event stream gets a `gap` event if it may have missed events.

    This applies if it was opened before the gateway connected to the broker, or resumed from an unknown event id.
    """
    hub, backlog = EventHub("amqp://localhost", 10), cast("Backlog", SimpleNamespace(read=AsyncMock()))
    early = await hub.open(CALLER, None, None)
    hub._on_ready(backlog)
    new, resumed = await hub.open(CALLER, None, None), await hub.open(CALLER, None, "unknown/0")
    hub.take(RawEvent("localization.complete", b'{"data": {"job_id": "a"}}'))
    assert await reported(early, 2) == [b"event: gap", b"id: a/0"]
    assert await reported(new, 1) == [b"id: a/0"]
    assert await reported(resumed, 2) == [b"event: gap", b"id: a/0"]


async def test_stream_resumes_after_the_first_occurrence_of_a_duplicated_event() -> None:
    """If an event occurs twice, a stream that resumes from its id continues after the first occurrence.

    A redelivered job repeats its event, and the client may have seen only the first occurrence.
    """
    hub = EventHub("amqp://localhost", 10)
    for job_id in (b"a", b"b", b"a", b"c"):
        hub.take(RawEvent("localization.complete", b'{"data": {"job_id": "%s"}}' % job_id))
    async with asyncio.timeout(10):
        assert await reported(await hub.open(CALLER, None, "a/0"), 2) == [b"id: b/0", b"id: c/0"]


async def test_event_hub_stops_even_if_its_cancellation_is_swallowed(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shutdown does not hang when the AMQP library swallows a cancellation while closing a connection."""

    @asynccontextmanager
    async def open_backlog(*_: Any, **__: Any) -> AsyncIterator[None]:
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(60)
        raise BrokerUnreachable("there is no event exchange")
        yield

    monkeypatch.setattr(events, "open_backlog", open_backlog)
    monkeypatch.setattr(events, "_RETRY_S", 0.0)
    running = asyncio.create_task(EventHub("amqp://localhost", 10).run())
    await asyncio.sleep(0)
    running.cancel()
    done, _ = await asyncio.wait({running}, timeout=5)
    assert done


async def test_listener_that_does_not_read_holds_no_old_event() -> None:
    """Otherwise, slow listeners of different sessions would each hold a full queue of their own."""
    slow, idle = Listener(CALLER, "van"), Listener(CALLER, "boat")
    assert slow.offer(events.SentEvent("a/0", "van", None, b"frame"))
    other = events.SentEvent("b/0", "car", None, b"frame")
    assert all(listener.offer(other) for _ in range(events._WAITING) for listener in (slow, idle))
    assert (slow.offer(other), idle.offer(other)) == (False, True)
