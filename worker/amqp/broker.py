"""Stay connected to RabbitMQ and consume jobs, reconnecting whenever the connection is lost."""

import asyncio
import math
import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

import structlog
from aio_pika.abc import AbstractChannel
from tenacity import AsyncRetrying, RetryCallState, retry_if_exception_type, wait_random_exponential

from heimdall.infra.rabbitmq.connect import is_lost
from heimdall.infra.rabbitmq.message import Message
from heimdall.infra.tasks import cancel_all
from worker.amqp.flow import Flow
from worker.amqp.prefetch import MOST_CONSUMERS, RAISE_CONSUMER_LIMIT, too_few_consumers
from worker.amqp.session import AmqpSession
from worker.amqp.topology import DELIVERY_LIMIT, TopologyStep
from worker.runtime.errors import Unavailable

log = structlog.get_logger(__name__)

MAX_PAUSE_S: Final = 10.0
_FIRST_PAUSE_S: Final = 0.5
_UNDELIVERABLE_PAUSE_S: Final = 0.05
"""Delay before reconnecting after the broker failed to deliver a message.

Such a message blocks the queue until it reaches the delivery limit. Each reconnect counts as one delivery, so with a
short delay the limit is reached within seconds.
"""
_SHORT_LIVED_S: Final = 5.0
_MAX_DOUBLINGS: Final = 5
MAX_BACKOFF_S: Final = 10.0
_CANCEL_AGAIN_S: Final = 0.5
"""Interval at which a task that ignores cancellation is cancelled again.

A cancelled task needs no time to clean up: if closing a connection is interrupted, its socket is aborted.
"""


@dataclass(frozen=True, slots=True)
class SessionEnd:
    """How a session with the broker ended.

    Attributes:
        lasted_s: duration of the session, seconds.
        refused: whether the broker closed a channel, for example because it refused a message.
        undeliverable: whether the broker failed during a delivery (code 541), because it could not convert a message.
    """

    lasted_s: float
    delivered: int = 0
    settled: int = 0
    refused: bool = False
    undeliverable: bool = False


class ReconnectPolicy:
    """Chooses the delay before reconnecting to the broker, and how many jobs to prefetch afterwards.

    Losing a session raises the delivery count of every unacknowledged job, so healthy jobs would reach the delivery
    limit together with a poison message. If a job may have ended the session, the next session therefore takes jobs one
    at a time, and only the poison message's count rises. The class does no I/O.

    Args:
        prefetch_count: prefetch count of a normal session.
    """

    def __init__(self, prefetch_count: int) -> None:
        self._prefetch_count = prefetch_count
        self._undeliverable = 0
        """Number of consecutive broker sessions ended by an undeliverable message before any job was acknowledged."""
        self._unproductive = 0
        """Number of failed broker sessions since the last session that made progress.

        A session counts as failed if the broker closed a channel, or if the worker received jobs but acknowledged none.
        """
        self.one_by_one = 0
        """Number of jobs to process one at a time before the normal prefetch count is restored."""

    def after(self, end: SessionEnd) -> float:
        """Record how a broker session ended, and return the seconds to wait before reconnecting, without jitter."""
        self._undeliverable = self._undeliverable + 1 if end.undeliverable and not end.settled else 0
        if end.undeliverable:
            # The message at fault was one of the prefetched messages, which are redelivered first.
            self.one_by_one = self._prefetch_count
            # More failures than this mean that the queue has a higher delivery limit than this worker declares, or
            # none.
            return _UNDELIVERABLE_PAUSE_S if self._undeliverable <= 2 * DELIVERY_LIMIT else MAX_PAUSE_S
        if end.refused or (end.delivered and not end.settled):
            self._unproductive += 1
            self.one_by_one = max(1, self.one_by_one - end.settled)
            return min(MAX_PAUSE_S, math.ldexp(_FIRST_PAUSE_S, min(self._unproductive, _MAX_DOUBLINGS)))
        if end.settled:
            self._unproductive = 0
            self.one_by_one = max(0, self.one_by_one - end.settled)
        return 2 * _FIRST_PAUSE_S if end.lasted_s < _SHORT_LIVED_S else 0.0


class Broker:
    """The worker's connection to RabbitMQ.

    Args:
        open_session: opens a session; raises `Unavailable` if it cannot.
        take: receives each message, with the session that can settle it. Must not block or raise.
        on_open: called with each new session, before it consumes.
        listen: starts to consume commands on a channel, and to answer them through the session.
        prefetch_count: prefetch count of the sessions.
    """

    def __init__(  # noqa: PLR0913 - one argument per collaborator
        self,
        open_session: Callable[[], Awaitable[AmqpSession]],
        flow: Flow,
        take: Callable[[AmqpSession, Message], None],
        *,
        on_open: Callable[[AmqpSession], None],
        listen: Callable[[AmqpSession, AbstractChannel], Awaitable[TopologyStep]],
        prefetch_count: int,
    ) -> None:
        self._open_session = open_session
        self._flow = flow
        self._take = take
        self._on_open = on_open
        self._listen = listen
        self._policy = ReconnectPolicy(prefetch_count)
        self._consumers = MOST_CONSUMERS
        self.session: AmqpSession | None = None
        """The open session, or None while disconnected."""
        self.trouble = ""
        """Last connection error: why the previous session ended, or why reconnecting fails."""

    @property
    def connected(self) -> bool:
        """Whether the worker is connected to the broker."""
        session = self.session  # Read once, because other threads read this property too.
        return session is not None and not session.lost.is_set()

    @property
    def held(self) -> int:
        """Number of delivered messages that have been neither acknowledged nor requeued."""
        session = self.session
        return session.held if session else 0

    async def run(self) -> None:
        """Stay connected to the broker until cancelled, then disconnect."""
        loop = asyncio.get_running_loop()
        while True:
            session: AmqpSession = await self._retrying()(self._open_session)
            opened = loop.time()
            try:
                await self._serve(session)
            finally:
                self.session = None
                await session.close()
            self.trouble = session.reason
            if limit := session.consumer_limit:  # Each further attempt would raise the jobs' delivery counts.
                self._consumers = limit
                log.warning("consumer.limited", error=too_few_consumers(limit), remedy=RAISE_CONSUMER_LIMIT)
            pause = self._policy.after(_end_of(session, loop.time() - opened)) * random.uniform(0.5, 1.5)  # noqa: S311
            log.warning(
                "broker.lost", reason=session.reason, one_by_one=self._policy.one_by_one, pause_s=round(pause, 3)
            )
            await asyncio.sleep(pause)

    async def _serve(self, session: AmqpSession) -> None:
        consuming = asyncio.ensure_future(self._consume(session))
        watching = asyncio.ensure_future(session.housekeeper.run(partial(self._listen, session)))
        lost = asyncio.ensure_future(session.lost.wait())
        try:
            await asyncio.wait({consuming, lost}, return_when=asyncio.FIRST_COMPLETED)
            if consuming.done() and not consuming.cancelled() and (error := consuming.exception()) is not None:
                if not is_lost(error):
                    raise error
                log.warning("consumer.failed", error=repr(error))
                session.lose(f"consuming failed: {error!r}")
        finally:
            session.lose("the worker stops")
            await cancel_all({consuming, watching, lost}, _CANCEL_AGAIN_S)

    async def _consume(self, session: AmqpSession) -> None:
        self._on_open(session)
        self.session = session
        log.info("broker.connected")
        take = partial(self._take, session)
        await session.consume(self._flow, take, one_by_one=self._policy.one_by_one, consumers=self._consumers)

    def _retrying(self) -> AsyncRetrying:
        return AsyncRetrying(
            wait=wait_random_exponential(multiplier=0.5, max=MAX_BACKOFF_S),
            retry=retry_if_exception_type(Unavailable),
            before_sleep=self._note_failure,
        )

    def _note_failure(self, state: RetryCallState) -> None:
        self.trouble = str(state.outcome.exception()) if state.outcome else ""
        log.warning("broker.unavailable", error=self.trouble, attempt=state.attempt_number)


def _end_of(session: AmqpSession, lasted_s: float) -> SessionEnd:
    return SessionEnd(lasted_s, session.delivered, session.settled, session.refused, session.undeliverable)
