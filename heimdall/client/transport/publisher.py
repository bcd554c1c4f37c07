"""Publish jobs with publisher confirms and retries, without waiting for their results.

Once confirmed, a job is in the queue and will get an outcome. Until then, the client retries: it waits while the queue
is full, reconnects if necessary, and republishes the job under the same id. A duplicate is not computed twice.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

from tenacity import AsyncRetrying, RetryCallState, RetryError, retry_if_exception
from tenacity import wait_random_exponential as backoff

from heimdall.client.options import places
from heimdall.client.transport.channel import JobChannel, LinkLost
from heimdall.client.transport.confirms import OnProgress
from heimdall.client.transport.job_message import JobMessage
from heimdall.client.transport.reconnecting import Connection
from heimdall.errors import BrokerUnreachable, CaptureError, PublishRefused
from heimdall.infra.tasks import cancel_all
from heimdall.wire.job import UNROUTED

logger = logging.getLogger(__name__)

CONFIRM_TIMEOUT_S: Final = 30.0
"""Seconds without progress after which a connection that owes a confirm is replaced."""
_FIRST_WAIT_S: Final = 0.1
_LONGEST_WAIT_S: Final = 5.0
_LOG_EVERY_S: Final = 10.0
_LAST_ERROR_S: Final = 0.25
"""Seconds beyond the patience in which an attempt that was given all of it can still fail, and say why."""


class Sender:
    """Publishes jobs, limiting how many may await the broker's confirmation at a time.

    Args:
        outstanding: maximum number of unconfirmed jobs.
        patience_s: seconds to keep retrying if the broker rejects a job or is unreachable. The time that an
            upload makes progress does not count.
    """

    def __init__(self, connection: Connection, *, outstanding: int, patience_s: float) -> None:
        self._connection = connection
        self._patience_s = patience_s
        self._places = places(outstanding)
        self._tasks: set[asyncio.Task[None]] = set()
        self._failure: BaseException | None = None
        self._logged_at = -_LOG_EVERY_S

    async def submit(self, job: JobMessage, confirmed: Callable[[], None]) -> None:
        """Start publishing a job, first waiting if too many earlier jobs are still unconfirmed.

        Args:
            confirmed: called once the broker has confirmed the job.

        Raises:
            PublishRefused, BrokerUnreachable: an earlier job could not be published.
        """
        await self._places.acquire()
        if self._failure is not None:
            self._places.release()
            raise self._failure
        task = asyncio.create_task(self._run(job, confirmed))
        self._tasks.add(task)
        task.add_done_callback(self._ended)

    async def drain(self) -> None:
        """Wait until all submitted jobs are confirmed. Raises the same errors as `submit`."""
        while self._tasks and self._failure is None:
            await asyncio.wait(set(self._tasks), return_when=asyncio.FIRST_COMPLETED)
        if self._failure is not None:
            raise self._failure

    async def require_routed(self) -> None:
        """Raise CaptureError if the jobs are seen to reach no job queue. Also raises the same errors as `submit`."""
        check = self._connection.routing_check
        if not check.is_suspect:
            return
        await self.drain()
        if await check.is_proven_unserved(await self._connection.linked()):
            raise CaptureError(
                f"no worker serves the routing key {self._connection.routing_key}, so the jobs are in {UNROUTED} and "
                "get no outcome: correct the key, or start a worker with it. `heimdall dead replay` sends them again"
            )

    async def close(self) -> None:
        """Stop retrying the jobs that are still unconfirmed."""
        await cancel_all(self._tasks)

    async def connect(self) -> None:
        """Connect for the first time, with retries for `patience_s`.

        Raises:
            BrokerUnreachable: no connection within `patience_s`, or the login was refused.
        """
        await self._patiently(self._open, "no connection")

    async def send(self, job: JobMessage) -> None:
        """Publish one job, retrying until the broker confirms it.

        Raises:
            PublishRefused: the broker refuses it permanently, or for longer than `patience_s`.
            BrokerUnreachable: no connection within `patience_s`, or the login was refused.
        """
        link = await self._patiently(partial(self._attempt, job), f"job {job.job_id} may not have been published")
        await self._connection.routing_check.after_confirm(link)

    async def _patiently[Value](self, attempt: Callable[[OnProgress], Awaitable[Value]], missed: str) -> Value:
        """Repeat an attempt for at most `patience_s`. Then raise its last error, or one that begins with `missed`.

        No attempt is ended while it reports progress. Only the first one's progress renews the patience, so that a link
        which always breaks in the middle of a job is not tried for ever.
        """
        last: BaseException | None = None
        loop = asyncio.get_running_loop()
        retry_until = loop.time() + self._patience_s

        def extend(progress_at: float) -> None:
            nonlocal retry_until
            if last is None:
                retry_until = progress_at + self._patience_s
            if not limit.expired():
                limit.reschedule(progress_at + self._patience_s + _LAST_ERROR_S)

        def note(state: RetryCallState) -> None:
            nonlocal last
            last = state.outcome.exception() if state.outcome else None
            self._log(last)

        retrying = AsyncRetrying(
            retry=retry_if_exception(_is_transient),
            stop=lambda _: loop.time() >= retry_until,
            wait=backoff(_FIRST_WAIT_S, _LONGEST_WAIT_S),
            after=note,
        )
        with suppress(RetryError, TimeoutError):
            async with asyncio.timeout(self._patience_s + _LAST_ERROR_S) as limit:
                return await retrying(attempt, extend)
        if isinstance(last, PublishRefused):
            raise last from None
        cause = last if isinstance(last, BrokerUnreachable) else f"{missed}: {last or 'the broker does not answer'}"
        raise BrokerUnreachable(f"{cause}; gave up after {self._patience_s:g} s") from last

    async def _open(self, _: OnProgress) -> None:
        await self._connection.open()

    async def _attempt(self, job: JobMessage, on_progress: OnProgress) -> JobChannel:
        link = await self._connection.linked()
        await self._connection.routing_check.before_publishing(link)
        await link.publish(job, min(CONFIRM_TIMEOUT_S, self._patience_s), on_progress, limit_s=self._patience_s)
        return link

    async def _run(self, job: JobMessage, confirmed: Callable[[], None]) -> None:
        try:
            await self.send(job)
            confirmed()
        finally:
            self._places.release()

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and task.exception() is not None:
            self._failure = self._failure or task.exception()

    def _log(self, error: BaseException | None) -> None:
        if time.monotonic() - self._logged_at < _LOG_EVERY_S:  # All outstanding jobs would report the same.
            return
        self._logged_at = time.monotonic()
        logger.info("waiting for the broker: %s; retrying", error)


def _is_transient(error: BaseException) -> bool:
    if isinstance(error, PublishRefused):
        return error.retriable
    return isinstance(error, LinkLost) or (isinstance(error, BrokerUnreachable) and not error.final)
