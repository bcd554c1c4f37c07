"""Tests for how the client handles connection and channel failures."""

import asyncio
import socket
import ssl
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from threading import Thread
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, patch

import numpy as np
import pytest
import trustme
from aio_pika.abc import AbstractChannel, AbstractConnection
from aio_pika.exceptions import ChannelPreconditionFailed, DeliveryError
from pamqp import commands, frame
from yarl import URL

from heimdall import (
    BrokerUnreachable,
    Capture,
    CaptureError,
    HeimdallClient,
    HeimdallError,
    LocalizationTimeout,
    PublishRefused,
)
from heimdall.client.steps.queue import QueueTransport
from heimdall.client.transport.channel import REFUSES_ALL, JobChannel, LinkLost
from heimdall.client.transport.job_message import JobMessage, make_job
from heimdall.client.transport.reconnecting import Connection
from heimdall.client.transport.replies import RawReply
from heimdall.client.transport.rpc import HeldJob, RpcClient
from heimdall.infra.rabbitmq.connect import Nodes, connect
from heimdall.wire.result import LocalizationResult
from tests.support.waiting import until


def job() -> JobMessage:
    """Build a job."""
    return make_job(Capture(samples=np.ones(4, np.complex64), sample_rate=1e3), user_id=None)


def link(publish: Any, write_queue: asyncio.Queue[bytes] | None = None) -> JobChannel:
    """Build a `JobChannel` that uses the given function to publish."""
    callbacks = SimpleNamespace(add=lambda _: None)
    channel = SimpleNamespace(close_callbacks=callbacks)
    connection = SimpleNamespace(write_queue=write_queue or asyncio.Queue(), ready=AsyncMock())
    bare = SimpleNamespace(basic_publish=publish, connection=connection)
    return JobChannel(SimpleNamespace(close=AsyncMock()), channel, bare)  # type: ignore[arg-type]


@pytest.mark.parametrize("accepted", [True, False])
async def test_channel_on_which_every_publish_is_rejected_is_replaced(
    monkeypatch: pytest.MonkeyPatch, *, accepted: bool
) -> None:
    """After a rejected publish, the channel is replaced only if the broker has never accepted a job on it.

    A channel with accepted jobs stays open to receive their replies.
    """
    monkeypatch.setattr("heimdall.client.transport.channel.REFUSES_ALL_S", -1.0)
    answers = iter([None] if accepted else [])

    async def publish(*_: Any, **__: Any) -> None:
        if next(answers, DeliveryError) is DeliveryError:
            raise DeliveryError(None, None)  # type: ignore[arg-type]

    tried = link(publish)
    if accepted:
        await tried.publish(job(), 1.0)
    with pytest.raises(PublishRefused, match="the queue is full"):
        await tried.publish(job(), 1.0)
    assert tried.lost.done() is not accepted


async def test_publisher_confirm_cancelled_by_the_amqp_library_raises_link_lost() -> None:
    """The `CancelledError` that the AMQP library raises when the broker hangs must not cancel the caller."""

    async def publish(*_: Any, **__: Any) -> None:
        raise asyncio.CancelledError

    broken = link(publish)
    with pytest.raises(LinkLost, match="stopped responding"):
        await broken.publish(job(), 1.0)
    assert broken.lost.done()


async def test_confirm_failing_with_a_bare_exception_raises_link_lost() -> None:
    """A publisher confirm that fails with a bare `Exception` raises `LinkLost`.

    The AMQP library fails pending confirms in this way when the broker closes the connection.
    """

    async def publish(*_: Any, **__: Any) -> None:
        raise Exception  # noqa: TRY002 - as the library does

    with pytest.raises(LinkLost):
        await link(publish).publish(job(), 1.0)


async def test_only_the_oversized_job_is_rejected_when_the_broker_closes_the_channel() -> None:
    """The oversized job raises `PublishRefused`. Other jobs raise `LinkLost`, since they may have been queued."""

    async def publish(*_: Any, **__: Any) -> None:
        raise ChannelPreconditionFailed("PRECONDITION_FAILED - message size 32 is larger than configured max size 16")

    small = make_job(Capture(samples=np.ones(2, np.complex64), sample_rate=1e3), user_id=None)
    with pytest.raises(LinkLost, match="another job"):
        await link(publish).publish(small, 1.0)
    with pytest.raises(PublishRefused, match="message size 32"):
        await link(publish).publish(job(), 1.0)


async def test_cancelling_a_publish_propagates_and_keeps_the_channel() -> None:
    """Cancelling the publishing task raises `CancelledError` and does not mark the channel as lost."""
    whole = link(lambda *_, **__: asyncio.sleep(10))
    task = asyncio.create_task(whole.publish(job(), 1.0))
    await asyncio.sleep(0)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert not whole.lost.done()


def silent_at_once(_: ssl.SSLSocket) -> None:
    """Act as a server that never sends anything."""


def silent_when_open(peer: ssl.SSLSocket) -> None:
    """Act as a server that completes the AMQP handshake and then hangs."""
    start = commands.Connection.Start(server_properties={"capabilities": {"publisher_confirms": True}})
    for output in (start, commands.Connection.Tune(2047, 131_072, 10), commands.Connection.OpenOk()):
        peer.recv(4096)
        peer.sendall(frame.marshal(output, 0))


@pytest.mark.parametrize("talk", [silent_at_once, silent_when_open])
async def test_connecting_to_an_unresponsive_tls_server_times_out(
    talk: Callable[[ssl.SSLSocket], None], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The client does not wait for an unresponsive server to complete the TLS shutdown."""
    monkeypatch.setattr("heimdall.infra.rabbitmq.watched.CLOSE_TIMEOUT_S", 0.2)
    authority, context = trustme.CA(), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert("localhost").configure_cert(context)
    authority.cert_pem.write_to_path(str(tmp_path / "ca.crt"))
    held: list[ssl.SSLSocket] = []  # An asyncio server would complete the TLS shutdown automatically.

    def accept(listener: socket.socket) -> None:
        held.append(context.wrap_socket(listener.accept()[0], server_side=True))
        talk(held[0])

    async def prepare(connection: AbstractConnection) -> AbstractChannel:
        return await connection.channel()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        accepting = Thread(target=accept, args=(listener,))
        accepting.start()
        url = URL(f"amqps://localhost:{listener.getsockname()[1]}/?cafile={tmp_path}/ca.crt")
        with pytest.raises(BrokerUnreachable, match=r"within 1 s: the broker does not answer"):
            await connect(Nodes([url]), prepare, timeout=1)
        accepting.join()
    held[0].close()


@pytest.mark.parametrize("url", ["localhost", "http://localhost", "amqp://", ""])
def test_url_is_checked_before_connecting(url: str) -> None:
    """An invalid AMQP URL is a usage error, not an unreachable broker."""
    with pytest.raises(CaptureError, match="amqp://user:password@host"):
        HeimdallClient(url)


@pytest.mark.parametrize("call", ["locate", "request", "publish"])
async def test_misspelt_option_raises_type_error(call: str) -> None:
    """A misspelt keyword argument raises an error instead of being silently ignored."""
    client, sample = HeimdallClient("amqp://localhost"), Capture(samples=np.ones(4, np.complex64), sample_rate=1e3)
    with pytest.raises(TypeError, match=r"'sesion_id'; the options are .*session_id"):
        await getattr(client, call)(sample, sesion_id="balloon-7")


async def test_locate_many_consumes_captures_lazily(monkeypatch: pytest.MonkeyPatch) -> None:
    """Captures are consumed only as jobs finish, so a generator can yield more data than fits in memory."""
    client, taken, ended = HeimdallClient("amqp://localhost"), 0, 0

    def captures() -> Iterator[Capture]:
        nonlocal taken
        for taken in range(1, 21):
            yield Capture(samples=np.ones(taken, np.complex64), sample_rate=1e3)

    async def result(_transport, request, _options):
        nonlocal ended
        capture = request.transmission.job
        assert taken - ended <= 4  # The three in progress, and the next.
        await asyncio.sleep(0.001 * (taken % 3))
        ended += 1
        if capture.length == 7:
            raise HeimdallError("the seventh")
        return LocalizationResult.model_construct(job_id=str(capture.length))

    monkeypatch.setattr(QueueTransport, "result", result)
    found = await client.locate_many(captures(), concurrency=3)
    names = [str(outcome) if isinstance(outcome, HeimdallError) else outcome.job_id for outcome in found]
    assert names == [str(n) if n != 7 else "the seventh" for n in range(1, 21)]


async def test_concurrency_of_zero_is_rejected() -> None:
    """A concurrency limit of 0 raises `ValueError`, because the call would never finish."""
    client = HeimdallClient("amqp://localhost")
    with pytest.raises(ValueError, match="at least 1, not 0"):
        await client.locate_many([], concurrency=0)
    with pytest.raises(ValueError, match="at least 1, not 0"):
        await client.publish_many([], outstanding=0)


def test_job_options_accept_numpy_scalars() -> None:
    """A NumPy confidence level or deadline is converted to a header without rounding errors."""
    sample = Capture(samples=np.ones(4, np.complex64), sample_rate=1e3)
    headers = make_job(
        sample, user_id=None, confidence=np.float32(0.9), deadline_ms=np.float64(1_797_828_400_123)
    ).headers  # type: ignore[arg-type]
    assert (str(headers["confidence"]), repr(headers["deadline_ms"])) == ("0.9", "1797828400123")


async def test_closing_the_client_during_a_reconnect_does_not_leak_a_connection(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A channel that opens after the client was closed is closed too, and the waiting call fails."""
    links, broker = [link(None), link(None)], asyncio.Event()

    async def open_channel(*_: Any, **__: Any) -> JobChannel:
        opened = links.pop(0)
        if not links:
            await broker.wait()
        return opened

    monkeypatch.setattr("heimdall.client.transport.reconnecting.open_channel", open_channel)
    connection, (first, second) = Connection("amqp://localhost", 1.0, lambda _: None), links.copy()
    await connection.open()
    first.lost.set_result("gone")
    waiting = asyncio.create_task(connection.linked())
    await asyncio.sleep(0)
    await connection.close()
    broker.set()
    with pytest.raises(HeimdallError, match="the client is closed"):
        await waiting
    assert second.lost.done()


@pytest.mark.parametrize("final", [True, False])
async def test_concurrent_callers_share_one_failed_connection_attempt(
    monkeypatch: pytest.MonkeyPatch, *, final: bool
) -> None:
    """Concurrent callers all get the error from a single connection attempt, and a later call tries again."""
    attempts: list[float] = []

    async def open_channel(*_: Any, timeout: float, **__: Any) -> JobChannel:
        attempts.append(timeout)
        await asyncio.sleep(0.01 if final else timeout)
        raise BrokerUnreachable("it is down", final=final)

    monkeypatch.setattr("heimdall.client.transport.reconnecting.open_channel", open_channel)
    connection = Connection("amqp://localhost", 0.2, lambda *_: None)
    for begun in (1, 2):
        reported = await asyncio.gather(*(connection.open() for _ in range(10)), return_exceptions=True)
        assert [(str(error), getattr(error, "final", None)) for error in reported] == [("it is down", final)] * 10
        assert len(attempts) == begun


async def test_later_caller_keeps_waiting_after_an_earlier_caller_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each caller waits for the broker for its own full timeout, even if it joined another caller's attempt."""
    opened = link(None)

    async def open_channel(*_: Any, timeout: float, **__: Any) -> JobChannel:
        if not first.done():
            await asyncio.sleep(timeout)
            raise BrokerUnreachable("it is down")
        return opened

    monkeypatch.setattr("heimdall.client.transport.reconnecting.open_channel", open_channel)
    connection = Connection("amqp://localhost", 0.2, lambda *_: None)
    first = asyncio.create_task(connection.open())
    await asyncio.sleep(0.1)
    second = asyncio.create_task(connection.linked())
    with pytest.raises(BrokerUnreachable):
        await first
    assert await second is opened


async def test_timeout_of_an_unpublished_job_reports_the_missing_connection() -> None:
    """The timeout error says that the job was never published because there is no connection to the broker."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        connection = Connection(f"amqp://127.0.0.1:{taken.getsockname()[1]}/", 1.0, lambda *_: None)
    opening = asyncio.create_task(connection.open())
    await asyncio.sleep(0)
    with pytest.raises(LocalizationTimeout, match=r"published 0 times; there is no connection to the broker"):
        await RpcClient().ask(connection, job(), timeout=0.1)
    with pytest.raises(BrokerUnreachable):
        await opening


@pytest.mark.parametrize(("timeout", "attempts"), [(60.0, {5}), (0.01, {1, 2, 3, 4, 5})])
async def test_job_that_the_broker_always_rejects_raises_publish_refused(timeout: float, attempts: set[int]) -> None:
    """A job that the broker keeps rejecting raises `PublishRefused`, even if the timeout is short.

    The job is published up to five times with the same id.
    """
    publish = AsyncMock(side_effect=DeliveryError(None, None))  # type: ignore[arg-type]
    connection, sent = SimpleNamespace(linked=AsyncMock(return_value=link(publish)), is_failing_over=False), job()
    with pytest.raises(PublishRefused, match="the queue is full"):
        await RpcClient().ask(connection, sent, timeout=timeout)  # type: ignore[arg-type]
    assert publish.call_count in attempts
    assert {call.kwargs["properties"].message_id for call in publish.call_args_list} == {sent.job_id}


@pytest.mark.parametrize(("reason", "attempts"), [("connection reset", 9), (REFUSES_ALL, 5)])
async def test_rejected_publishes_are_retried_for_longer_after_a_node_failure(
    monkeypatch: pytest.MonkeyPatch, reason: str, attempts: int
) -> None:
    """Retries continue while the queue elects a new leader, but a full queue still fails fast."""
    monkeypatch.setattr("heimdall.client.transport.rpc._FIRST_WAIT_S", 0.0)
    refusals = [DeliveryError(None, None)] * 8  # type: ignore[arg-type]
    publish = AsyncMock(side_effect=[*refusals, ChannelPreconditionFailed("a final refusal ends the test")])
    lost = SimpleNamespace(lost=asyncio.Future(), close=AsyncMock())
    monkeypatch.setattr(
        "heimdall.client.transport.reconnecting.open_channel", AsyncMock(side_effect=[lost, link(publish)])
    )
    connection = Connection("amqp://localhost/", 1.0, lambda *_: None)
    await connection.open()
    lost.lost.set_result(reason)
    with pytest.raises(PublishRefused):
        await RpcClient().ask(connection, job(), timeout=60.0)
    assert publish.call_count == attempts


async def test_each_wait_ends_with_its_reply_its_timeout_or_the_link() -> None:
    """None of these cancels a reply, which may still come after the job is sent again."""
    shared = link(AsyncMock())
    replies = [asyncio.get_running_loop().create_future() for _ in range(3)]
    answered, *others = (asyncio.create_task(shared.wait_for(reply, 3600)) for reply in replies)
    await shared.wait_for(replies[1], 0.001)
    replies[0].set_result("reply")
    await answered
    assert not any(wait.done() for wait in others)
    await shared.close()
    await asyncio.gather(*others, shared.wait_for(replies[1], 3600))
    assert [reply.done() for reply in replies] == [True, False, False]


async def test_small_jobs_are_pipelined_only_as_far_as_the_link_has_kept_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """A new link, a burst beyond the recent rate, a link that has stalled, and large jobs all wait for the socket."""
    loop, waits = asyncio.get_running_loop(), []
    now = loop.time()

    async def publish(*_: Any, wait: bool, **__: Any) -> None:
        waits.append(wait)
        await asyncio.sleep(0)

    async def burst(jobs: list[JobMessage]) -> list[bool]:
        await asyncio.gather(*(channel.publish(each, 60.0) for each in jobs))
        return waits[-len(jobs) :]

    channel = link(publish, write_queue := asyncio.Queue())
    large = make_job(Capture(samples=np.ones(10_000, np.complex64), sample_rate=1e3), user_id=None)
    with monkeypatch.context() as patch:
        patch.setattr(loop, "time", lambda: now)
        assert await burst([job()] * 3) == [True] * 3
        assert await burst([job()] * 5) == [False] * 3 + [True] * 2
        now += 5
        assert await burst([job()]) == [True]
        await burst([large] * 3)
        assert await burst([large, job()]) == [True, False]
        for _ in range(2):
            write_queue.put_nowait(b"an unwritten job")
        assert await burst([job()]) == [True]


async def test_closing_ends_the_publishes_that_the_library_leaves_waiting() -> None:
    """They fail with the link's reason, and do not wait for their confirm timeout."""

    async def publish(*_: Any, **__: Any) -> None:
        await asyncio.Event().wait()

    stuck = link(publish)
    publishes = asyncio.gather(*(stuck.publish(job(), 3600) for _ in range(3)), return_exceptions=True)
    await asyncio.sleep(0)
    await asyncio.gather(stuck.close(), stuck.close())
    assert [(type(error), str(error)) for error in await publishes] == [(LinkLost, "closed")] * 3


@pytest.mark.parametrize(("limit_s", "expected_s"), [(10, 9), (60, 20), (0, 6)])
async def test_hidden_upload_is_allowed_for_only_within_the_callers_limit(limit_s: float, expected_s: float) -> None:
    """On the thinnest link, this job needs 20 s."""
    channel = link(AsyncMock())
    with patch.object(channel._confirms, "awaited", wraps=channel._confirms.awaited) as awaited:
        await channel.publish(replace(job(), body=bytes(1_000_000)), 6, limit_s=limit_s)
    awaited.assert_called_once_with(1_000_000, expected_s, None)


@pytest.mark.parametrize("is_lost", [False, True])
async def test_job_whose_body_was_dropped_is_not_published_again(*, is_lost: bool) -> None:
    """It still gets a late reply. If its link is lost, the caller learns at once that no reply will come."""
    publish, client = AsyncMock(), RpcClient()
    channel, held = link(publish), HeldJob(job(), HeldJob.drop_body)
    connection = SimpleNamespace(
        linked=AsyncMock(return_value=channel), is_failing_over=False, routing_check=AsyncMock()
    )
    asking = asyncio.create_task(client.ask(connection, held, timeout=60.0, attempt_timeout=0.01))
    await until(lambda: connection.routing_check.before_publishing.called)
    if is_lost:
        channel.lost.set_result("connection reset")
        with pytest.raises(BrokerUnreachable, match="the broker has the job"):
            await asking
    else:
        client.on_reply(held.message.correlation_id, reply := RawReply("application/json", b"{}"))
        assert await asking is reply
    assert (publish.call_count, held.message.body) == (1, b"")
