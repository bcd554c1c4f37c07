"""Tests of the outbox, on sessions whose queues confirm only when the test lets them."""

import asyncio

import pytest

from tests.support.waiting import until
from worker.amqp import outbox
from worker.amqp.outbox import Outbox
from worker.amqp.protocol.publishing import Confirm, Publication
from worker.runtime.errors import Unavailable

REPLY = Publication("", "amq.gen-1", b"reply", "application/json")
EVENT = Publication("heimdall.events", "localization.complete", b"event", "application/json")


class Session:
    """A session that confirms replies at once, and events when `subscriber` is set."""

    def __init__(self, *, is_blocked=False):
        self.lost, self.subscriber = asyncio.Event(), asyncio.Event()
        self.is_blocked = is_blocked
        self.sent = []

    async def deliver(self, publications, confirms, **_):
        """Send what has no confirm yet."""
        unconfirmed = [index for index, confirm in enumerate(confirms) if confirm is None]
        self.sent += [publications[index].body for index in unconfirmed]
        for index in unconfirmed:
            if publications[index].exchange:
                await self.subscriber.wait()
            if self.lost.is_set():
                raise Unavailable("lost")
            confirms[index] = Confirm.ACCEPTED

    async def flush(self, _probed):
        """Fail if the broker itself reads nothing."""
        if self.is_blocked:
            raise Unavailable("no confirm")

    def lose(self):
        """End the session."""
        self.lost.set()
        self.subscriber.set()


class Office:
    """An outbox, and all that it reports."""

    def __init__(self):
        self.given_up, self.confirmed = [], []
        self.outbox = Outbox(self.given_up.append)

    async def send(self, session):
        """Send one job's reply and event."""
        await self.outbox.send(session, [REPLY, EVENT], self.confirmed.append)


@pytest.fixture
async def office(monkeypatch):
    """Yield an outbox that holds jobs for a millisecond."""
    monkeypatch.setattr(outbox, "HOLD_S", 0.001)
    made = Office()
    yield made
    await made.outbox.close()


async def test_job_does_not_wait_for_a_silent_subscriber(office):
    """The event is kept, and reported when its confirm comes."""
    session = Session()
    await office.send(session)
    assert (office.outbox.unconfirmed, office.confirmed) == (1, [])
    session.subscriber.set()
    await office.outbox.drain()
    assert (office.outbox.unconfirmed, office.confirmed, office.given_up) == (0, [[Confirm.ACCEPTED] * 2], [])


async def test_job_is_not_released_from_waiting_if_the_broker_reads_nothing(office):
    """In an alarm, the reply has reached no queue, so the job must stay unacknowledged."""
    with pytest.raises(Unavailable):
        await office.send(Session(is_blocked=True))
    assert (office.outbox.unconfirmed, office.confirmed) == (0, [])


async def test_only_unconfirmed_messages_are_sent_again_on_the_next_session(office):
    """The reply was confirmed, so the client gets no duplicate."""
    first, second = Session(), Session()
    office.outbox.use(first)
    await office.send(first)
    first.lose()
    second.subscriber.set()
    office.outbox.use(second)
    await office.outbox.drain()
    assert (second.sent, office.given_up) == ([b"event"], [])


async def test_messages_beyond_the_size_limit_are_given_up_and_counted(office, monkeypatch):
    """Memory stays bounded however long a subscriber is silent."""
    monkeypatch.setattr(outbox, "MAX_BYTES", 3500)  # Three jobs.
    session = Session()
    for _ in range(10):
        await office.send(session)
    await until(lambda: sum(office.given_up) == 7)
    assert office.outbox.unconfirmed == 3


@pytest.mark.parametrize("ending", ["age", "shutdown"])
async def test_messages_that_are_never_confirmed_are_given_up_and_counted(office, monkeypatch, ending):
    """No message is kept for ever, and none is dropped without being counted."""
    monkeypatch.setattr(outbox, "KEEP_S", 0.01 if ending == "age" else 3600)
    await office.send(Session())
    await (office.outbox.drain() if ending == "age" else office.outbox.close())
    assert (office.given_up, office.confirmed) == ([1], [[Confirm.ACCEPTED, None]])
