"""Keep a session with the broker open: consume, and reconnect when the session is lost."""

import asyncio
import random
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import structlog
from tenacity import AsyncRetrying, RetryCallState, retry_if_exception_type, wait_random_exponential

from worker.amqp.connect import LOST
from worker.amqp.flow import Flow
from worker.amqp.message import Message
from worker.amqp.reconnect_policy import ReconnectPolicy, SessionEnd
from worker.amqp.session import AmqpSession
from worker.errors import Unavailable
from worker.tasks import cancel_all

log = structlog.get_logger(__name__)

MAX_BACKOFF_S: Final = 10.0
_CANCEL_AGAIN_S: Final = 0.5
"""A consumer that is cancelled has nothing to finish: its connection is closed next."""


class Broker:
    """The worker's connection to RabbitMQ.

    Args:
        open_session: opens a session; raises `Unavailable` if it cannot.
        flow: whether jobs are consumed.
        take: receives each message, with the session that can settle it. Must not block or raise.
        on_open: called with each new session, before it consumes.
        prefetch_count: prefetch count of the sessions.
    """

    def __init__(
        self,
        open_session: Callable[[], Awaitable[AmqpSession]],
        flow: Flow,
        take: Callable[[AmqpSession, Message], None],
        *,
        on_open: Callable[[AmqpSession], Awaitable[None]],
        prefetch_count: int,
    ) -> None:
        self._open_session = open_session
        self._flow = flow
        self._take = take
        self._on_open = on_open
        self._caution = ReconnectPolicy(prefetch_count)
        self.session: AmqpSession | None = None
        """The open session; None while disconnected."""
        self.trouble = ""
        """Why the last session ended, or why no new one can be opened."""

    @property
    def connected(self) -> bool:
        """Whether a session is open."""
        return self.session is not None and not self.session.lost.is_set()

    @property
    def held(self) -> int:
        """Number of unsettled deliveries."""
        return self.session.held if self.session else 0

    async def run(self) -> None:
        """Keep a session open until cancelled, then close it."""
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
            pause = self._caution.after(_end_of(session, loop.time() - opened)) * random.uniform(0.5, 1.5)  # noqa: S311
            log.warning(
                "broker.lost", reason=session.reason, one_by_one=self._caution.one_by_one, pause_s=round(pause, 3)
            )
            await asyncio.sleep(pause)

    async def _serve(self, session: AmqpSession) -> None:
        consuming = asyncio.ensure_future(self._consume(session))
        lost = asyncio.ensure_future(session.lost.wait())
        try:
            await asyncio.wait({consuming, lost}, return_when=asyncio.FIRST_COMPLETED)
            if consuming.done() and not consuming.cancelled() and (error := consuming.exception()) is not None:
                if not isinstance(error, LOST):
                    raise error
                log.warning("consumer.failed", error=repr(error))
                session.lose(f"consuming failed: {error!r}")
        finally:
            session.lose("the worker stops")
            await cancel_all({consuming, lost}, _CANCEL_AGAIN_S)

    async def _consume(self, session: AmqpSession) -> None:
        await self._on_open(session)
        self.session = session
        log.info("broker.connected")
        await session.consume(self._flow, partial(self._take, session), one_by_one=self._caution.one_by_one)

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
