"""Tests of the event backlog, which the broker stores until a consumer reads it."""

import asyncio

import orjson

from heimdall.client.transport.backlog import open_backlog
from heimdall.client.transport.subscriber import RawEvent
from heimdall_apps.gateway.events import EventHub
from heimdall_apps.gateway.tokens import Caller, Role
from tests.support.fake_worker import Proxy
from tests.support.teller import Teller
from tests.support.waiting import until


async def test_the_broker_keeps_the_latest_events_until_they_are_read(amqp_url: str, teller: Teller) -> None:
    """No events are delivered while reading is paused. On resuming, the stored events arrive first."""
    heard: list[RawEvent] = []

    def ids() -> list[str]:
        return [orjson.loads(event.body)["data"]["job_id"] for event in heard]

    async with open_backlog(amqp_url, 3, heard.append, timeout=20) as backlog:
        for number in range(5):
            await teller.locate(f"job-{number}")
        assert not heard
        await backlog.read()
        assert ids() == ["job-2", "job-3", "job-4"]
        await teller.locate("live")
        await until(lambda: ids()[3:] == ["live"])
        await backlog.pause()
        await teller.locate("later")
        assert ids()[4:] == []
        await backlog.read()
        assert ids()[4:] == ["later"]


async def test_resumed_stream_reports_a_gap_after_a_lost_connection(amqp_url: str, teller: Teller) -> None:
    """A `gap` event marks the point in the stream at which the gateway was disconnected."""
    proxy, everybody = Proxy(amqp_url), Caller("everybody", Role.OPERATE, amqp_url, None)
    async with proxy.running() as url:
        hub = EventHub(url, 10)
        running = asyncio.create_task(hub.run())
        await until(lambda: hub.trouble is None)
        await teller.locate("before", times=2)
        hub.close(await hub.open(everybody, None, None))
        proxy.cut()
        await until(lambda: hub.trouble is not None)
        await until(lambda: hub.trouble is None)
        await teller.locate("after")
        frames = (await hub.open(everybody, None, "before/0")).frames()
        reported = [await anext(frames) for _ in range(3)]
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
    assert [frame.splitlines()[0] for frame in reported[1:]] == [b"event: gap", b"id: after/0"]
