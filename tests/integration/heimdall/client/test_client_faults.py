"""Tests of how the client handles failures of the connection, the queue or the worker."""

import asyncio
from collections.abc import AsyncIterator
from urllib.parse import urlsplit, urlunsplit

import aio_pika
import pytest

from heimdall import (
    BrokerUnreachable,
    HeimdallClient,
    HeimdallError,
    LocalizationResult,
    LocalizationTimeout,
    PublishRefused,
)
from heimdall.wire.job import EXCHANGE, ROUTING_KEY
from tests.support.fake_worker import (
    FakeWorker,
    Proxy,
    capture,
    declare_topology,
    fake_worker,
    result,
)
from tests.support.waiting import PATIENCE_S, until


@pytest.fixture
async def worker(amqp_url: str) -> AsyncIterator[FakeWorker]:
    """Start a fake worker that answers every job with a position in Torino."""
    async with fake_worker(amqp_url) as running:
        yield running


async def test_job_is_republished_when_its_reply_is_lost(amqp_url: str, worker: FakeWorker) -> None:
    """Without a reply, the job is published again with the same id, body and headers."""
    worker.answer = lambda message: result(message.message_id or "") if len(worker.jobs) == 2 else None
    async with HeimdallClient(amqp_url) as client:
        await client.locate(capture(), timeout=10, attempt_timeout=0.3)
    first, second = worker.jobs
    assert (first.message_id, first.body, first.headers) == (second.message_id, second.body, second.headers)


async def test_job_without_a_timeout_is_republished_too(amqp_url, worker, monkeypatch) -> None:
    """Otherwise a single lost reply would leave the call waiting for ever."""
    monkeypatch.setattr("heimdall.client.transport.rpc._UNLIMITED_ATTEMPT_S", 0.05)
    worker.answer = lambda message: result(message.message_id or "") if len(worker.jobs) >= 3 else None
    async with HeimdallClient(amqp_url) as client, asyncio.timeout(PATIENCE_S):
        assert (await client.locate(capture(), job_id="patient", timeout=None)).job_id == "patient"


async def test_timeout_error_includes_the_job_id(amqp_url: str, worker: FakeWorker) -> None:
    """The client republishes once, then raises a `LocalizationTimeout` that carries the job id."""
    worker.answer = lambda _: None
    async with HeimdallClient(amqp_url) as client:
        with pytest.raises(LocalizationTimeout, match="published 2 times") as caught:
            await client.locate(capture(), job_id="silent", timeout=0.6)
        assert caught.value.job_id == "silent"
        worker.answer = lambda message: result(message.message_id or "")
        await client.locate(capture())


async def test_late_reply_is_not_delivered_to_another_call(amqp_url: str, worker: FakeWorker) -> None:
    """A reply that arrives after its timeout is dropped, and the next call gets its own result."""
    worker.answer = lambda _: None
    async with HeimdallClient(amqp_url) as client:
        with pytest.raises(LocalizationTimeout):
            await client.locate(capture(), job_id="late", timeout=0.3, attempt_timeout=1)
        worker.answer = lambda message: result(message.message_id or "")
        await worker.reply(worker.jobs[0], result("late"))
        assert (await client.locate(capture(), job_id="next")).job_id == "next"


async def test_client_reconnects_after_a_lost_connection(amqp_url: str, worker: FakeWorker) -> None:
    """Pending calls receive their results over the new connection."""
    held = asyncio.Event()
    proxy = Proxy(amqp_url)
    worker.answer = lambda message: result(message.message_id or "") if held.is_set() else None
    async with proxy.running() as url, HeimdallClient(url) as client:
        calls = [asyncio.create_task(client.locate(capture(), job_id=f"job-{i}", timeout=20)) for i in range(5)]
        await until(lambda: len(worker.jobs) == 5)
        held.set()
        proxy.cut()
        answers = await asyncio.gather(*calls)
    assert [answer.job_id for answer in answers] == [f"job-{i}" for i in range(5)]
    assert proxy.connections == 2


async def test_call_times_out_when_the_broker_hangs(amqp_url: str, worker: FakeWorker) -> None:
    """If the broker hangs, neither a call nor closing the client exceeds its timeout."""
    proxy = Proxy(amqp_url)
    async with proxy.running() as url, asyncio.timeout(10), HeimdallClient(url) as client:
        proxy.thawed.clear()
        with pytest.raises((LocalizationTimeout, BrokerUnreachable)):
            await client.locate(capture(), timeout=1, attempt_timeout=0.4)


async def test_missing_exchange_raises_publish_refused(amqp_url: str) -> None:
    """Publishing to a missing exchange raises `PublishRefused` with the exchange's name. The client stays usable."""
    async with HeimdallClient(amqp_url) as client:
        with pytest.raises(PublishRefused, match=EXCHANGE):
            await client.locate(capture())
        async with fake_worker(amqp_url):
            await client.locate(capture())


async def test_unroutable_job_raises_publish_refused(amqp_url: str) -> None:
    """If no queue is bound to the exchange, the broker returns the job and the client raises `PublishRefused`."""
    async with await aio_pika.connect(amqp_url) as connection:
        queue = await declare_topology(await connection.channel())
        await queue.unbind(EXCHANGE, "localize")
        async with HeimdallClient(amqp_url) as client:
            with pytest.raises(PublishRefused, match="no queue") as caught:
                await client.locate(capture())
    assert not caught.value.retriable


async def test_full_queue_raises_a_retriable_error(amqp_url: str) -> None:
    """A full queue is reported as a retriable error."""
    async with await aio_pika.connect(amqp_url) as connection:
        channel = await connection.channel()
        await declare_topology(channel, **{"x-max-length": 1, "x-overflow": "reject-publish"})
        async with HeimdallClient(amqp_url) as client:
            outcomes = await client.locate_many([capture()] * 12, timeout=3, concurrency=1)
    refused = [outcome for outcome in outcomes if isinstance(outcome, PublishRefused)]
    assert refused
    assert all(error.retriable for error in refused)
    assert "full" in str(refused[0])


async def test_wrong_password_fails_immediately(amqp_url: str) -> None:
    """Failed authentication is not retried, and the error omits the password."""
    parts = urlsplit(amqp_url)
    wrong = urlunsplit(
        parts._replace(netloc=f"{parts.username or 'guest'}:s3cret@{parts.hostname}:{parts.port or 5672}")
    )
    async with asyncio.timeout(5):
        with pytest.raises(BrokerUnreachable, match="rejected the credentials") as caught:
            async with HeimdallClient(wrong):
                pass
    assert "s3cret" not in str(caught.value)


async def test_closed_port_raises_broker_unreachable() -> None:
    """Connecting to a closed port fails after the connect timeout, and the error gives the cause."""
    with pytest.raises(BrokerUnreachable, match=r"refused|Connect"):
        async with HeimdallClient("amqp://localhost:1/", connect_timeout=0.5):
            pass


async def test_closed_client_does_not_reconnect(amqp_url: str, worker: FakeWorker) -> None:
    """Outside its `async with` block, a client reports that it is closed."""
    async with HeimdallClient(amqp_url) as client:
        pass
    with pytest.raises(HeimdallError, match="async with"):
        await client.locate(capture())


async def test_nack_caused_by_another_bound_queue_does_not_fail_the_job(
    amqp_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A job succeeds even if the broker nacks it because of a second queue bound to the same exchange.

    The broker nacks a message if any bound queue is full or being deleted, but the worker still gets the job and
    replies.
    """
    monkeypatch.setattr(
        "heimdall.client.transport.rpc._REFUSALS", 100, raising=False
    )  # However slow this machine's worker is.
    async with fake_worker(amqp_url), await aio_pika.connect(amqp_url) as connection:
        channel = await connection.channel()
        tap = await channel.declare_queue(exclusive=True, arguments={"x-max-length": 0, "x-overflow": "reject-publish"})
        await tap.bind(EXCHANGE, ROUTING_KEY)
        async with HeimdallClient(amqp_url) as client:
            outcomes = await client.locate_many([capture()] * 10, timeout=60, concurrency=1)
    assert [type(outcome) for outcome in outcomes] == [LocalizationResult] * 10
