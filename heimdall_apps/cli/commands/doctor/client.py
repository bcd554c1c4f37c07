"""Check a client's setup: broker permissions, worker replies, events and stored outcomes.

The checks send a test job whose deadline has already passed. Its outcome is returned, stored and published like any
other, but it causes no inference and no dead letter.
"""

import asyncio
import time
from collections.abc import Iterator
from contextlib import suppress
from importlib.util import find_spec
from typing import Final

import numpy as np

from heimdall.client.outcomes import Outcomes
from heimdall.client.transport.channel import nodes_of
from heimdall.client.transport.job_message import JobMessage, make_job
from heimdall.client.transport.reconnecting import Connection
from heimdall.client.transport.replies import read_reply
from heimdall.client.transport.rpc import RpcClient
from heimdall.client.transport.subscriber import subscribe
from heimdall.errors import (
    BadReply,
    BrokerUnreachable,
    HeimdallError,
    LocalizationError,
    LocalizationTimeout,
    PublishRefused,
)
from heimdall.infra.connection_advice import message_and_advice
from heimdall.infra.rabbitmq.alarm import ALARM_CURE
from heimdall.infra.rabbitmq.connect import as_it_is, broker_errors, connect, open_connection
from heimdall.inputs.job.capture import Capture
from heimdall.inputs.receivers.listed import receiver
from heimdall.wire.job import ROUTING_KEY
from heimdall.wire.problems import ErrorCode, Problem
from heimdall.wire.urls import parse_url, split_urls
from heimdall_apps.cli.commands.doctor import passwords
from heimdall_apps.cli.commands.doctor.round_trip import examine_broker_round_trip
from heimdall_apps.cli.console.finding import Finding, Findings, Part, State

_BROKER: Final = Part("RabbitMQ")
_WORKER: Final = Part("worker")
_STORE: Final = Part("Redis")
_CLOCK: Final = Part("clock")
_SKEW_S: Final = 2.0
_LONG_AGO_MS: Final = 1
_NO_ANSWER: Final = (
    "start a worker, or add workers if `heimdall top` shows that the running ones are overloaded. If the queue "
    "heimdall.unrouted grows, the job queue has lost its binding: import definitions.json without its users"
)
_GRANT_EVENTS: Final = (
    "for `heimdall follow` and `heimdall map`, grant this user the permissions of `client`, as listed in "
    "docs/security.md"
)
_RATE: Final = 50_000.0
_SAMPLES: Final = 64


async def examine_client(url: str, redis_url: str | None, timeout_s: float, routing_key: str = ROUTING_KEY) -> Findings:
    """Check that a client can connect, publish jobs, and receive replies, events and stored outcomes.

    Args:
        redis_url: URL of the workers' Redis. If None, stored outcomes are not checked.
        timeout_s: how long to wait for the broker and for a worker's reply.

    Yields:
        The result of each check.

    Raises:
        CaptureError: a URL is not valid.
    """
    rpc = RpcClient()
    connection = Connection(url, timeout_s, rpc.on_reply, routing_key)
    try:
        await connection.open()
    except BrokerUnreachable as error:
        found, advice = message_and_advice(error, encrypted=url.startswith("amqps"))
        yield _BROKER.wrong("connection", found, advice or _connection_remedy(error))
        yield _WORKER.skipped("answer", "no connection")
    else:
        yield _BROKER.well("connection", "the credentials are accepted")
        for finding in passwords.of_broker(_BROKER, url):
            yield finding
        async for finding in examine_nodes(url, timeout_s):
            yield finding
        yield await _round_trip(url, timeout_s)
        job = expired_job(connection.user)
        async for finding in _sent(rpc, connection, job, timeout_s):
            yield finding
        yield await _events(url, timeout_s)
    finally:
        await connection.close()
    if redis_url is not None:
        yield (stored := await _stored(redis_url))
        for finding in passwords.of_redis(_STORE, redis_url) if stored.state is State.WELL else ():
            yield finding


async def examine_nodes(url: str, timeout_s: float) -> Findings:
    """Connect to each broker node if there are several, so that a wrong URL is noticed before a failover.

    Yields:
        One finding per node.
    """
    urls = [parse_url(node_url) for node_url in split_urls(url)]
    if len(urls) <= 1:
        return
    for node in urls:
        what = f"node {node.host_port_subcomponent}"
        try:
            with broker_errors("no connection"):
                await (await asyncio.wait_for(open_connection(node, "heimdall doctor"), timeout_s)).close()
        except BrokerUnreachable as error:
            yield _BROKER.note(what, str(error), "start the node, or correct its URL; the others are used meanwhile")
        else:
            yield _BROKER.well(what, "the credentials are accepted")


async def _round_trip(url: str, timeout_s: float) -> Finding:
    try:
        with broker_errors("not measured"):
            async with await connect(nodes_of(url), as_it_is, timeout=timeout_s) as connection:
                return await examine_broker_round_trip(_BROKER, connection, timeout_s)
    except BrokerUnreachable as error:
        return _BROKER.note("round trip", str(error))


async def _sent(rpc: RpcClient, connection: Connection, job: JobMessage, timeout_s: float) -> Findings:
    published, answered, sent_at = "publish to heimdall.iq", "answer", time.time()
    try:
        reply = await rpc.ask(connection, job, timeout=timeout_s, attempt_timeout=timeout_s)
    except (PublishRefused, BrokerUnreachable, LocalizationTimeout) as error:
        if isinstance(error, LocalizationTimeout) and error.confirmed:
            yield _BROKER.well(published, "the job queue accepts jobs")
            yield _WORKER.wrong(answered, str(error), _NO_ANSWER)
        else:
            yield _BROKER.wrong(published, str(error), _publish_remedy(error))
            yield _WORKER.skipped(answered, "jobs cannot be published")
        return
    yield _BROKER.well(published, "the job queue accepts jobs")
    for finding in _judged(answered, job, reply.content_type, reply.body, sent_at):
        yield finding


def _judged(what: str, job: JobMessage, content_type: str | None, body: bytes, sent_at: float) -> Iterator[Finding]:
    try:
        read_reply(job.job_id, content_type, body, batch=False)
    except LocalizationError as error:
        if error.code is ErrorCode.EXPIRED:
            yield overload_in(_WORKER, what, error.problem) or _WORKER.well(what, "a worker answers")
            yield from _clock(error.problem, sent_at, time.time())
        else:
            found = f"a worker answers the test job with {error.code}: {error.problem.detail}"
            yield _WORKER.note(what, found, error.remedy)
    except BadReply as error:
        yield _WORKER.wrong(
            what, str(error), "this client and the worker run different releases: install the same release on both"
        )
    else:
        yield _WORKER.note(what, "a worker located an expired job", "synchronise the clocks of both machines")


def overload_in(part: Part, what: str, expired: Problem) -> Finding | None:
    """Return a finding if the worker's answer to the test job says that it is overloaded."""
    found = next((each.detail for each in expired.errors or () if each.pointer is None), None)
    return None if found is None else part.note(what, f"a worker answers, but {found}", "add workers")


def _clock(expired: Problem, sent_at: float, answered_at: float) -> Iterator[Finding]:
    """Compare the local clock with the worker's, if the worker's error reply includes its time.

    The worker's time should lie between the local Unix times `sent_at` and `answered_at`.
    """
    for detail in expired.errors or ():
        if detail.pointer == "deadline_ms" and isinstance(detail.expected, int | float):
            worker_at = detail.expected / 1000
            behind_s, ahead_s = worker_at - answered_at, sent_at - worker_at
            if (skew_s := max(behind_s, ahead_s)) > _SKEW_S:
                found = (
                    f"this machine's clock is {skew_s:.0f} s {'behind' if behind_s > 0 else 'ahead of'} the worker's"
                )
                yield _CLOCK.wrong(
                    "agreement", found, "synchronise both clocks with NTP, because jobs' deadlines depend on them"
                )
            else:
                yield _CLOCK.well("agreement", f"this machine's clock is within {_SKEW_S:g} s of the worker's")


async def _events(url: str, timeout_s: float) -> Finding:
    what = "follow heimdall.events"
    try:
        feed = await connect(nodes_of(url), subscribe, timeout=timeout_s)
    except BrokerUnreachable as error:
        return _BROKER.note(what, str(error), _GRANT_EVENTS if "ACCESS_REFUSED" in str(error) else "")
    await feed.connection.close()
    return _BROKER.well(what, "live results can be followed")


async def _stored(redis_url: str) -> Finding:
    what = "look up an outcome"
    if find_spec("redis") is None:
        return _STORE.wrong(what, "the package redis is missing", 'pip install ".[redis]"')
    try:
        async with Outcomes(redis_url) as outcomes:
            with suppress(BadReply):
                await outcomes.get("heimdall-doctor")
    except HeimdallError as error:
        found, advice = message_and_advice(error, encrypted=redis_url.startswith("rediss"))
        return _STORE.wrong(
            what,
            found,
            advice or "use the URL of the workers' Redis, with a user that may read the keys heimdall:result:*",
        )
    return _STORE.well(what, "outcomes can be read")


def _connection_remedy(error: BrokerUnreachable) -> str:
    if error.final:
        return "correct the user name and the password in the URL, or create that user"
    return "check that RabbitMQ is running, and check the host, the port and the virtual host in the URL"


def _publish_remedy(error: PublishRefused | BrokerUnreachable | LocalizationTimeout) -> str:
    if isinstance(error, BrokerUnreachable):
        return _connection_remedy(error)
    if isinstance(error, LocalizationTimeout):
        if error.blocked:
            return ALARM_CURE
        return "check with `rabbitmq-diagnostics cluster_status` that this node can reach the others"
    if error.retriable:
        return (
            "run `heimdall top` to see whether the workers are stopped or too slow, and check that the queue's nodes "
            "are up"
        )
    if "ACCESS_REFUSED" in str(error):
        return "grant this user the permissions of `acquisition`, as listed in docs/security.md"
    return "start a worker, which declares the exchanges and queues, or import definitions.json without its users"


def expired_job(user_id: str | None) -> JobMessage:
    """Build a test job, which a worker answers without computing it."""
    where = receiver("heimdall-doctor", latitude=0.0, longitude=0.0)
    capture = Capture(samples=np.zeros((1, _SAMPLES), np.complex64), sample_rate=_RATE, receivers=[where])
    return make_job(capture, user_id=user_id, deadline_ms=_LONG_AGO_MS, priority="urgent")
