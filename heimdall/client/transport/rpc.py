"""Publish a job and wait for its reply, retrying under the same job id if necessary."""

import asyncio
import logging
import math
import random
import time
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Final

from heimdall.client.transport.channel import JobChannel, LinkLost
from heimdall.client.transport.job_message import JobMessage
from heimdall.client.transport.reconnecting import Connection
from heimdall.client.transport.replies import RawReply
from heimdall.client.transport.retry_budget import RetryBudget
from heimdall.errors import BrokerUnreachable, LocalizationTimeout, PublishRefused
from heimdall.wire.job import ROUTING_KEY, UNROUTED

logger = logging.getLogger(__name__)

_FIRST_ATTEMPT: Final = 0.6
"""Fraction of the timeout after which an unanswered job is republished. This leaves time for one retry."""
_UNLIMITED_ATTEMPT_S: Final = 60.0
"""Seconds after which an unanswered job without a timeout is republished, since its reply may have been lost.

The wait doubles each time, so that few copies pile up in the queue while no worker runs.
"""
_ASK_AGAIN: Final = 0.1
"""Fraction of an attempt's time after which a job that the retry budget has held back asks again."""
_FIRST_WAIT_S: Final = 0.05
_LONGEST_WAIT_S: Final = 2.0
_REFUSALS: Final = 5
"""Number of consecutive nacks after which the job queue is considered full.

A single nack does not prove this. If a job is also routed to a second queue that is being deleted, RabbitMQ 4 nacks it
even though the job queue accepted it. The number is small enough to keep the pauses between retries below a second.
"""
_MIN_CONFIRM_S: Final = 5.0
"""Minimum time to wait for a publisher confirm after the last progress, in seconds.

Giving up early would disturb other jobs, because a confirm timeout closes the shared channel.
"""
_OVERLOADED: Final = (
    "other jobs are answered late too, so the workers seem to be overloaded. Check with `heimdall top`, and add workers"
)


class _NoReplyYet(Exception):
    """An attempt has ended without a reply."""


@dataclass(slots=True)
class HeldJob:
    """A job whose owner may free its body while it waits for the reply. It is then not published again.

    Attributes:
        on_confirm: called when the broker has confirmed the job for the first time.
    """

    message: JobMessage
    on_confirm: Callable[[HeldJob], None] = lambda _: None
    has_body: bool = True

    def drop_body(self) -> None:
        """Free the body of a job that has been confirmed."""
        self.message, self.has_body = replace(self.message, body=b""), False


@dataclass(slots=True)
class _Call:
    """A job that waits for its reply."""

    job: HeldJob
    attempt_timeout: float
    backoff: float = 1.0
    """Factor by which `attempt_timeout` grows after each attempt without a reply."""
    is_budgeted: bool = True
    """Whether its repeats need the retry budget. Those that the caller has asked for with `attempt_timeout` do not."""
    limit_s: float = 0.0
    """The caller's own limit on one attempt."""
    reply: asyncio.Future[RawReply] = field(default_factory=lambda: asyncio.get_running_loop().create_future())
    began_at: float = field(default_factory=time.monotonic)
    publishes: int = 0
    refusals: list[PublishRefused] = field(default_factory=list)
    confirmed_on: JobChannel | None = None
    """The link on which the job was last confirmed, and on which its reply will come."""
    trouble: str = "there is no connection to the broker"
    is_blocked: bool = False
    """Whether a resource alarm has kept the last attempt from being confirmed."""
    unconfirmed_on: JobChannel | None = None
    """The link on which the job waits for its confirm."""
    unreachable: str | None = None
    """Why reconnecting has failed, unless it has succeeded since."""

    @property
    def confirmed(self) -> bool:
        """Whether the broker has confirmed the job."""
        return self.confirmed_on is not None

    @property
    def always_refused(self) -> bool:
        """Whether the broker has rejected every attempt to publish the job, so that no reply is expected."""
        return 0 < len(self.refusals) == self.publishes


class RpcClient:
    """Publishes jobs, and matches each incoming reply to the call that is waiting for it."""

    def __init__(self) -> None:
        self._waiting: dict[str, _Call] = {}
        self._budget = RetryBudget(time.monotonic())

    def on_reply(self, correlation_id: str, reply: RawReply) -> None:
        """Deliver a reply to the call that is waiting for it. Late replies are ignored."""
        call = self._waiting.get(correlation_id)
        self._budget.note_reply(time.monotonic(), is_late=call is None or call.reply.done())
        if call is None:
            logger.debug("late reply ignored: correlation id %s", correlation_id)
        elif not call.reply.done():
            call.reply.set_result(reply)

    async def ask(
        self, connection: Connection, job: JobMessage | HeldJob, *, timeout: float, attempt_timeout: float | None = None
    ) -> RawReply:
        """Publish a job and return its reply, republishing the job if the reply does not come.

        Args:
            connection: a connection that delivers its replies to this object's `on_reply`.
            job: the message to publish. It must have a reply address.
            timeout: total time allowed for all attempts, in seconds.
            attempt_timeout: seconds after which the job is republished. See `JobOptions` for the default.

        Raises:
            LocalizationTimeout: no answer in time.
            PublishRefused: the broker refused the job.
            BrokerUnreachable: the connection was lost and not restored, or the job has no body to publish again.
        """
        job = job if isinstance(job, HeldJob) else HeldJob(job)
        if attempt_timeout or math.isfinite(timeout):
            call = _Call(job, attempt_timeout or _FIRST_ATTEMPT * timeout, is_budgeted=not attempt_timeout)
        else:
            call = _Call(job, _UNLIMITED_ATTEMPT_S, backoff=2)
        call.limit_s = attempt_timeout or timeout
        self._waiting[job.message.correlation_id] = call
        try:
            async with asyncio.timeout(timeout):
                return await self._until_answered(connection, call)
        except TimeoutError:
            if call.unreachable is not None:
                raise BrokerUnreachable(f"{call.unreachable}; gave up after {timeout:.3g} s") from None
            if call.always_refused:
                raise call.refusals[-1] from None
            if call.unconfirmed_on is not None:
                call.trouble = f"the broker has not confirmed the job: {await call.unconfirmed_on.why_unconfirmed()}"
                call.is_blocked = call.unconfirmed_on.was_blocked
            how_often = "once" if call.publishes == 1 else f"{call.publishes} times"
            story = _story(f"waited {timeout:.3g} s, published {how_often}", call, connection)
            raise LocalizationTimeout(
                job.message.job_id,
                story,
                published=call.publishes > 0,
                confirmed=call.confirmed,
                blocked=call.is_blocked,
            ) from None
        finally:
            del self._waiting[job.message.correlation_id]
            if call.unconfirmed_on is not None and not self._waiting:
                call.unconfirmed_on.abandon_upload()

    async def _until_answered(self, connection: Connection, call: _Call) -> RawReply:
        pause = _FIRST_WAIT_S
        while True:  # Without tenacity, which would take a twelfth of a job's time even if nothing is repeated.
            try:
                return await self._attempt(connection, call)
            except LinkLost, _NoReplyYet:
                await asyncio.sleep(random.uniform(0, pause))  # noqa: S311 - spreads repeated jobs
                pause = min(2 * pause, _LONGEST_WAIT_S)

    async def _attempt(self, connection: Connection, call: _Call) -> RawReply:
        if call.reply.done():  # The reply came between two attempts.
            return call.reply.result()
        try:
            link = await connection.linked()
        except BrokerUnreachable as error:
            if not connection.is_worth_retrying(error):
                raise
            call.unreachable = str(error)
            raise _NoReplyYet from error
        call.unreachable = None
        is_unanswered = call.confirmed  # Only then is the routing worth the round trips of a check.
        if is_unanswered:
            await connection.routing_check.before_publishing(link)
        if not call.job.has_body:
            return await _first_reply(call)
        await _publish(link, call, is_failing_over=connection.is_failing_over)
        if is_unanswered:
            await connection.routing_check.after_confirm(link)
        await self._until_reply_or_repeat(link, call)
        if call.reply.done():
            return call.reply.result()
        if link.lost.done():
            call.trouble = f"the connection was lost: {link.lost.result()}"
            raise LinkLost(link.lost.result())
        call.attempt_timeout *= call.backoff
        raise _NoReplyYet

    async def _until_reply_or_repeat(self, link: JobChannel, call: _Call) -> None:
        await link.wait_for(call.reply, call.attempt_timeout)
        while call.is_budgeted and not (call.reply.done() or link.lost.done() or self._budget.take(time.monotonic())):
            if self._budget.is_overloaded(time.monotonic()):
                call.trouble = _OVERLOADED
            await link.wait_for(call.reply, _ASK_AGAIN * call.attempt_timeout)


async def _first_reply(call: _Call) -> RawReply:
    """Go on waiting for a job that cannot be published again."""
    link = call.confirmed_on
    assert link is not None, "only a confirmed job loses its body"
    while not (call.reply.done() or link.lost.done()):
        await link.wait_for(call.reply, call.attempt_timeout)
    if not call.reply.done():
        raise BrokerUnreachable(
            f"the broker has the job, but the connection was lost before the reply ({link.lost.result()}): look the "
            "outcome up, or send the job again under the same id"
        )
    return call.reply.result()


def _story(waited: str, call: _Call, connection: Connection) -> str:
    """Explain a timeout, with the most certain cause first."""
    key = connection.routing_key
    if call.confirmed and call.began_at <= connection.routing_check.unserved_at:
        return (
            f"no worker serves the routing key {key}, so the job is in {UNROUTED}: correct the key, or start a worker "
            f"with HEIMDALL_ROUTING_KEY={key} ({waited})"
        )
    if call.confirmed and key != ROUTING_KEY:
        return (
            f"{waited}; {call.trouble}. Also check the routing key: unless workers run with "
            f"HEIMDALL_ROUTING_KEY={key}, no worker gets the job, and it is in {UNROUTED}"
        )
    return f"{waited}; {call.trouble}"


async def _publish(link: JobChannel, call: _Call, *, is_failing_over: bool) -> None:
    call.publishes += 1
    call.unconfirmed_on, call.is_blocked = link, False
    try:
        await link.publish(call.job.message, max(call.attempt_timeout, _MIN_CONFIRM_S), limit_s=call.limit_s)
        if not call.confirmed:
            call.job.on_confirm(call.job)
        call.confirmed_on, call.unconfirmed_on = link, None
        call.trouble = (
            "the job is waiting in the queue, or no worker is running. Check with `heimdall top`, or allow more time"
        )
    except PublishRefused as error:
        call.refusals.append(error)
        call.trouble, call.unconfirmed_on = str(error), None
        if call.always_refused and not call.reply.done():
            if error.retriable and (is_failing_over or call.publishes < _REFUSALS):
                raise _NoReplyYet from error
            raise
    except LinkLost as error:
        call.trouble, call.unconfirmed_on = f"the connection was lost: {error}", None
        call.is_blocked = link.was_blocked
        raise
