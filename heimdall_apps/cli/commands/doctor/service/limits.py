"""Check the limits and policies that a broker's provider may have chosen."""

import asyncio
import shlex
from collections.abc import Awaitable, Callable, Iterator, Mapping
from functools import partial
from typing import Any, Final

from heimdall.errors import reason_of
from heimdall.infra.rabbitmq.connect import is_lost
from heimdall.infra.rabbitmq.watched import WatchedConnection
from heimdall.wire.job import UNROUTED
from heimdall_apps.cli.console.finding import Finding, Findings, Part
from worker.amqp.connect import STEP_TIMEOUT_S, connect_to_any
from worker.amqp.prefetch import RAISE_CONSUMER_LIMIT, consumer_limit_in, tiers, too_few_consumers
from worker.amqp.size_limit import SizeLimit
from worker.amqp.topology import SET_UNROUTED_POLICY
from worker.config import Settings
from worker.runtime.errors import Unavailable

_BROKER: Final = Part("RabbitMQ")
_SIZE: Final = "message size"
_CONSUMERS: Final = "consumers per channel"
_DELETING: Final = {
    "delivery-limit": ("letters are deleted after `heimdall dead` has read them {:g} times", 1),
    "message-ttl": ("letters are deleted after {:g} s", 1000),
    "expires": ("the queue and its letters are deleted after {:g} s without use", 1000),
}
"""The keys of a policy that delete letters. Each has its effect, and the divisor that gives that text's unit."""
_DELETING_JOBS: Final = {
    "message-ttl": "jobs that have waited for {:g} s leave the queue unanswered",
    "expires": "the queue and its jobs are deleted after {:g} s without a consumer, as during a pause",
}


async def examine_limits(url: str, settings: Settings) -> Findings:
    """Try the limits on the size of a message and on the number of consumers.

    Yields:
        One finding for each.
    """
    yield await _on_own_connection(_SIZE, url, partial(_message_size, settings.max_outcome_bytes))
    yield await _on_own_connection(_CONSUMERS, url, partial(_consumers, len(tiers(settings.prefetch_count))))


def judge_policy(dead_queue: Mapping[str, Any]) -> Iterator[Finding]:
    """Yield a note for each setting of a policy that loses dead letters, given the management API's queue record."""
    policy, name = dead_queue.get("effective_policy_definition") or {}, dead_queue["name"]
    what = f"policy of {name}"
    if (overflow := policy.get("overflow", "")).startswith("reject-publish"):
        yield _BROKER.note(
            what,
            f"it sets overflow to {overflow}, so when the queue is full, new dead letters are not kept",
            f"empty {name} in time, or give it a policy of higher priority with the overflow drop-head",
        )
    for key, (effect, divisor) in _DELETING.items():
        if (value := policy.get(key, -1)) >= 0:  # A delivery limit of -1 means none.
            cure = f"give {name} a policy of higher priority without {key}"
            yield _BROKER.note(what, f"it sets {key}, so {effect.format(value / divisor)}", cure)


def judge_job_policy(queue: Mapping[str, Any]) -> Iterator[Finding]:
    """Yield a finding for each setting that loses confirmed jobs, given the management API's record of their queue."""
    policy, name = queue.get("effective_policy_definition") or {}, queue["name"]
    what, drops = f"policy of {name}", "when the queue is full, it confirms new jobs and drops older ones"
    if name == UNROUTED and policy.get("overflow") != "reject-publish":
        command = shlex.join(["rabbitmqctl", f"--vhost={queue['vhost']}", *SET_UNROUTED_POLICY])
        yield _BROKER.note(what, drops, f"run {command}")
    elif policy.get("overflow") == "drop-head":
        yield _BROKER.wrong(what, f"it sets overflow to drop-head, so {drops}", "set overflow to reject-publish")
    for key, effect in _DELETING_JOBS.items():
        if key in policy:
            cure = f"give {name} a policy of higher priority without {key}"
            yield _BROKER.note(what, f"it sets {key}, so {effect.format(policy[key] / 1000)}", cure)


async def _on_own_connection(what: str, url: str, check: Callable[[WatchedConnection], Awaitable[Finding]]) -> Finding:
    """Run a check for which the broker may close the connection."""
    try:
        connection = await connect_to_any(url, f"heimdall doctor ({what})")
    except Unavailable as error:
        return _BROKER.skipped(what, str(error))
    try:
        async with asyncio.timeout(STEP_TIMEOUT_S):
            return await check(connection)
    except Exception as error:
        if (limit := consumer_limit_in(error)) is not None:
            return _BROKER.note(what, too_few_consumers(limit), RAISE_CONSUMER_LIMIT)
        if not is_lost(error):
            raise
        return _BROKER.skipped(what, reason_of(error))
    finally:
        await connection.close()


async def _message_size(largest_reply_bytes: int, connection: WatchedConnection) -> Finding:
    limit = await SizeLimit(connection).exceeded_by(largest_reply_bytes)
    if limit is None:
        return _BROKER.well(_SIZE, f"replies of {largest_reply_bytes} bytes fit")
    return _BROKER.note(
        _SIZE,
        f"max_message_size is {limit} bytes, so larger jobs are refused, and larger replies become too_large",
        "raise RabbitMQ's max_message_size, or send large jobs as claim checks and with fewer windows",
    )


async def _consumers(count: int, connection: WatchedConnection) -> Finding:
    async def ignore(_: object) -> None:
        """Nothing is published to this queue."""

    channel = await connection.channel(publisher_confirms=False)
    queue = await channel.declare_queue(exclusive=True)
    for _ in range(count):
        await queue.consume(ignore, no_ack=True)
    return _BROKER.well(_CONSUMERS, f"{count} are allowed")
