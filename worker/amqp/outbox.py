"""Send replies and events so that no queue can hold up the jobs.

The broker confirms a message only when every queue that it was routed to has it. A subscriber's or client's queue on a
silent node therefore withholds confirms until the cluster gives that node up, by default for a minute. The outbox waits
for a confirm only briefly. Then it makes sure that the broker has routed the message, lets the job be acknowledged, and
keeps the message until its confirm comes.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import structlog

from heimdall.infra.tasks import cancel_all
from worker.amqp.protocol.publishing import Confirm, Publication
from worker.amqp.session import AmqpSession
from worker.runtime.errors import Unavailable

log = structlog.get_logger(__name__)

HOLD_S: Final = 1.0
"""Seconds that jobs wait for the confirms of their replies and events. A healthy broker needs milliseconds."""
KEEP_S: Final = 120.0
"""Seconds for which an unconfirmed message is kept. RabbitMQ gives a silent node up after at most 75 s by default."""
MAX_BYTES: Final = 64 << 20
"""Limit on the size of the kept messages: a minute's events at 100 jobs per second."""
_OVERHEAD_BYTES: Final = 500
"""Memory that a kept message takes beside its body."""

OnConfirmed = Callable[[Sequence[Confirm | None]], None]


@dataclass(slots=True, eq=False)
class _Parcel:
    """Unconfirmed messages that were published together.

    Attributes:
        since: monotonic time at which they were first published.
    """

    publications: Sequence[Publication]
    confirms: list[Confirm | None]
    since: float

    @property
    def unconfirmed(self) -> int:
        return self.confirms.count(None)

    @property
    def size_bytes(self) -> int:
        return sum(len(publication.body) + _OVERHEAD_BYTES for publication in self.publications)


class Outbox:
    """Publishes messages, and sees those through whose confirm is overdue, also across sessions.

    Args:
        on_given_up: called with the number of messages that will be neither awaited nor sent again.
    """

    def __init__(self, on_given_up: Callable[[int], None]) -> None:
        self._on_given_up = on_given_up
        self._overdue: dict[asyncio.Task[None], _Parcel] = {}  # Oldest first.
        self._bytes = 0
        self._session: AmqpSession | None = None
        self._reconnected = asyncio.Event()
        self._has_given_up = False

    @property
    def unconfirmed(self) -> int:
        """Number of messages whose job is acknowledged, but whose confirm has not come."""
        return sum(parcel.unconfirmed for parcel in list(self._overdue.values()))  # Other threads read this too.

    def use(self, session: AmqpSession) -> None:
        """Send the overdue messages of lost sessions again, on this new one."""
        self._session = session
        self._reconnected.set()

    async def send(self, session: AmqpSession, publications: Sequence[Publication], on_confirmed: OnConfirmed) -> None:
        """Publish messages. Returns when all are confirmed, or else when the broker has routed what was sent.

        Args:
            on_confirmed: called once, perhaps later, with each message's confirm, or None if it was given up.

        Raises:
            Unavailable: the broker itself takes no messages. The session is then lost, and nothing is kept.
        """
        parcel = _Parcel(publications, [None] * len(publications), time.monotonic())
        is_stalled = self._is_stalled()
        probed = asyncio.Event()
        delivery = session.deliver(publications, parcel.confirms, is_stalled=is_stalled, probed=probed)
        sending = asyncio.create_task(delivery)
        try:
            await asyncio.wait({sending}, timeout=0 if is_stalled else HOLD_S)
            if not sending.done():
                await session.flush(probed)
        except BaseException:
            await cancel_all({sending})
            raise
        if sending.done():
            sending.result()
            on_confirmed(parcel.confirms)
        else:
            self._keep(parcel, sending, on_confirmed)

    async def drain(self) -> None:
        """Wait until no message is overdue."""
        while self._overdue:
            await asyncio.wait(set(self._overdue))

    async def close(self) -> None:
        """Give up all overdue messages."""
        await cancel_all(set(self._overdue))

    def _is_stalled(self) -> bool:
        """Return whether some queue is known to withhold its confirms, so that waiting would be in vain."""
        oldest = next(iter(self._overdue.values()), None)
        return oldest is not None and time.monotonic() - oldest.since >= HOLD_S

    def _keep(self, parcel: _Parcel, sending: asyncio.Task[None], on_confirmed: OnConfirmed) -> None:
        size_bytes = parcel.size_bytes

        def on_end(task: asyncio.Task[None]) -> None:
            del self._overdue[task]
            self._bytes -= size_bytes
            sending.cancel()
            if parcel.unconfirmed:
                self._give_up(parcel)
            if not self._overdue:
                self._has_given_up = False
                log.info("outbox.emptied")
            on_confirmed(parcel.confirms)

        if not self._overdue:
            first = parcel.publications[parcel.confirms.index(None)] if parcel.unconfirmed else parcel.publications[0]
            log.warning("outbox.stalled", destination=first.destination)
        task = asyncio.create_task(self._see_through(parcel, sending))
        task.add_done_callback(on_end)
        self._overdue[task] = parcel
        self._bytes += size_bytes
        if self._bytes > MAX_BYTES:
            task.cancel()

    async def _see_through(self, parcel: _Parcel, sending: asyncio.Task[None]) -> None:
        """Wait for a parcel's confirms, and send its unconfirmed messages again whenever the session is lost."""
        with suppress(TimeoutError):
            async with asyncio.timeout(KEEP_S):
                with suppress(Unavailable):
                    return await sending
                while True:
                    session = await self._live_session()
                    with suppress(Unavailable):
                        return await session.deliver(parcel.publications, parcel.confirms, is_stalled=True)

    async def _live_session(self) -> AmqpSession:
        while self._session is None or self._session.lost.is_set():
            self._reconnected.clear()
            await self._reconnected.wait()
        return self._session

    def _give_up(self, parcel: _Parcel) -> None:
        self._on_given_up(parcel.unconfirmed)
        if not self._has_given_up:  # Once for each stall, because every further batch would report the same.
            self._has_given_up = True
            log.warning("outbox.gave_up", messages=parcel.unconfirmed)
