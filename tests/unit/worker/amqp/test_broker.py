"""Tests of the reconnect loop, using fake sessions that fail at chosen moments."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from heimdall.infra.tasks import cancel_all
from tests.support.waiting import until
from worker.amqp import broker as reconnecting
from worker.amqp import housekeeping
from worker.amqp.broker import Broker
from worker.amqp.flow import Flow


class Session:
    """A fake AMQP session whose consumer first waits for a broker reply, and then runs until it is stopped."""

    delivered = settled = held = 0
    refused = undeliverable = False
    reason = ""
    consumer_limit = None
    housekeeper = SimpleNamespace(run=AsyncMock())

    def __init__(self):
        self.lost, self.replied = asyncio.Event(), asyncio.Event()

    async def consume(self, flow, _take, *, one_by_one, **_):
        """Wait for a reply like aiormq does."""
        assert not one_by_one
        await asyncio.wait_for(self.replied.wait(), 15)
        await flow.wait(open_=False)

    def lose(self, _reason):
        """Mark the session as lost."""
        self.lost.set()

    async def close(self):
        """Do nothing."""


@pytest.mark.parametrize("steps", range(6))
async def test_amqp_session_is_replaced_if_it_is_lost_just_as_a_broker_reply_arrives(steps, monkeypatch):
    """A session is replaced even if it is lost at the moment when a reply from the broker arrives.

    This case needs care because a library may ignore a cancellation that comes just after a result.
    """
    monkeypatch.setattr(reconnecting, "_FIRST_PAUSE_S", 0.0)
    sessions = []

    async def open_session():
        sessions.append(Session())
        return sessions[-1]

    broker = Broker(open_session, Flow(), lambda *_: None, on_open=Mock(), listen=AsyncMock(), prefetch_count=1)
    running = asyncio.create_task(broker.run())
    while broker.session is None:
        await asyncio.sleep(0)
    await asyncio.sleep(0.01)
    sessions[0].lose("no confirm")
    for _ in range(steps):
        await asyncio.sleep(0)
    sessions[0].replied.set()
    try:
        await until(lambda: len(sessions) > 1)
    finally:
        await cancel_all({running}, 0.1)


# aiormq raises a bare `Exception` in the calls that are pending when the peer ends the connection without a reason.
LOSSES = [Exception(), ConnectionResetError(), TimeoutError()]


@pytest.mark.parametrize("loss", LOSSES, ids=repr)
async def test_amqp_session_is_replaced_however_the_library_reports_its_loss(loss, monkeypatch):
    """The worker reconnects instead of exiting."""
    monkeypatch.setattr(reconnecting, "_FIRST_PAUSE_S", 0.0)
    first, second = Session(), Session()
    first.consume = AsyncMock(side_effect=loss)
    open_session = AsyncMock(side_effect=[first, second])
    broker = Broker(open_session, Flow(), lambda *_: None, on_open=Mock(), listen=AsyncMock(), prefetch_count=1)
    running = asyncio.create_task(broker.run())
    try:
        await until(lambda: broker.session is second or running.done())
        assert not running.done()
    finally:
        await cancel_all({running}, 0.1)


@pytest.mark.parametrize("loss", [*LOSSES, asyncio.CancelledError()], ids=repr)
async def test_connection_for_commands_is_opened_again_after_a_loss_but_not_after_a_bug(loss, monkeypatch):
    """Otherwise, the worker would take jobs, but no commands."""
    monkeypatch.setattr(housekeeping, "_RETRY_S", 0.0)
    housekeeper = housekeeping.Housekeeper(AsyncMock(side_effect=[loss, KeyError("a bug")]), Mock())
    with pytest.raises(KeyError, match="a bug"):
        await housekeeper.run(AsyncMock())
