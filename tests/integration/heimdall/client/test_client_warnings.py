"""Tests of the client's warnings about its connections and its routing key."""

import asyncio
import logging
import socket
from contextlib import AsyncExitStack

import aio_pika
import pytest

from heimdall import BrokerUnreachable, HeimdallClient, LocalizationTimeout
from heimdall.client.outcomes import Outcomes
from heimdall.client.transport.routing_check import RoutingCheck
from heimdall_apps.stack.broker import rabbitmq
from tests.support.fake_worker import UNROUTED, Proxy, capture, declare_topology, fake_worker
from tests.support.services import NOBODY
from tests.support.waiting import PATIENCE_S


def warnings(caplog, *loggers):
    """Return the warnings and errors that the client logged, or those of the named loggers."""
    return [
        record.getMessage()
        for record in caplog.records
        if record.levelno >= logging.WARNING and record.name.startswith(loggers or "heimdall")
    ]


async def test_disabled_tls_verification_logs_one_warning_per_server(caplog):
    """Disabling TLS verification logs one warning per server, however many users or connection attempts there are.

    The warning omits the password.
    """
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        server = f"127.0.0.1:{closed.getsockname()[1]}"
        for user in ("first", "second"):
            with pytest.raises(BrokerUnreachable):
                async with HeimdallClient(f"amqps://{user}:secret@{server}/?no_verify_ssl=1", connect_timeout=0.2):
                    pass
        for query in ("", "?ssl_cert_reqs=none"):
            async with Outcomes(f"rediss://:secret@{server}/0{query}"):
                pass
    assert [text.partition(": remove")[0] for text in warnings(caplog)] == [
        f"no_verify_ssl turns off certificate verification, so any server can pose as amqps://{server}/",
        f"ssl_cert_reqs turns off certificate verification, so any server can pose as rediss://{server}/0",
    ]


async def test_lost_broker_gives_one_warning_and_no_library_log(amqp_url, caplog):
    """The client says once that it reconnects. The AMQP library still logs about the application's own connections."""
    for name in ("aiormq", "aiormq.connection"):  # A worker in this process may have silenced them.
        caplog.set_level(logging.WARNING, name)
    proxy = Proxy(amqp_url)
    async with fake_worker(amqp_url), AsyncExitStack() as contexts:
        url = await contexts.enter_async_context(proxy.running())
        async with HeimdallClient(url) as client:
            await client.locate(capture(), timeout=None)
            proxy.cut()
            await asyncio.gather(*(client.locate(capture(), timeout=None) for _ in range(5)))
        shown = warnings(caplog, "heimdall", "aiormq", "aio_pika")
        assert len(shown) == 1
        assert shown[0].startswith("lost the connection to RabbitMQ")
    with pytest.raises(ConnectionError):
        await aio_pika.connect(f"amqp://{NOBODY}/")
    assert "aiormq.connection" in {record.name for record in caplog.records}


async def test_failed_connection_is_reported_only_by_its_error(caplog):
    """The attempts to connect log nothing."""
    with pytest.raises(BrokerUnreachable):
        await HeimdallClient(f"amqp://{NOBODY}/", connect_timeout=0.5).__aenter__()
    assert warnings(caplog, "heimdall", "aiormq", "aio_pika") == []


@pytest.mark.parametrize(("routing_key", "count"), [("localize", 0), ("localize.misspelt", 1)])
async def test_publishing_to_a_routing_key_without_a_queue_warns_once(
    amqp_url, caplog, monkeypatch, routing_key, count
):
    """The broker confirms such jobs, so only the warning tells that they will get no outcome."""
    monkeypatch.setattr("heimdall.client.transport.channel._ASKING_S", PATIENCE_S)
    async with await aio_pika.connect(amqp_url) as connection:
        channel = await connection.channel()
        await declare_topology(channel)
        unrouted = await channel.declare_queue(UNROUTED, durable=True)
        await unrouted.bind(UNROUTED)
    async with HeimdallClient(amqp_url, routing_key=routing_key) as client:
        await client.publish_many([capture()] * 3)
        await client.publish(capture())
    assert [text.partition(",")[0] for text in warnings(caplog)] == [
        f"no worker seems to serve the routing key {routing_key!r}"
    ] * count


@pytest.mark.parametrize(("routing_key", "is_named"), [("localize", False), ("localize.misspelt", True)])
async def test_timeout_begins_with_the_routing_key_only_if_that_is_the_cause(
    amqp_url, monkeypatch, routing_key, is_named
):
    """A queue without a worker is another cause. The clock runs out once the routing has been checked."""
    monkeypatch.setattr("heimdall.client.transport.channel._ASKING_S", PATIENCE_S)
    after_confirm = RoutingCheck.after_confirm

    async def then_time_out(check, link):
        await after_confirm(check, link)
        raise TimeoutError

    monkeypatch.setattr(RoutingCheck, "after_confirm", then_time_out)
    async with await aio_pika.connect(amqp_url) as connection:
        channel = await connection.channel()
        await declare_topology(channel)
        await (await channel.declare_queue(UNROUTED, durable=True)).bind(UNROUTED)
    async with HeimdallClient(amqp_url, routing_key=routing_key) as client:
        with pytest.raises(LocalizationTimeout) as caught:
            await client.locate(capture(), job_id="a", timeout=PATIENCE_S, attempt_timeout=0.01)
        with pytest.raises(LocalizationTimeout) as later:
            await client.locate(capture(), timeout=PATIENCE_S, attempt_timeout=0.01)
    assert "no worker serves" not in str(later.value)  # A worker may have started meanwhile.
    assert (
        str(caught.value).startswith(f"no answer to job a: no worker serves the routing key {routing_key}") is is_named
    )


@pytest.mark.slow
async def test_unconfirmed_job_names_an_alarm_only_if_there_is_one():
    """A broker that blocks publishers says so. One that merely does not confirm is not suspected of an alarm."""
    with rabbitmq() as broker:
        proxy = Proxy(broker.url)
        async with fake_worker(broker.url), proxy.running() as url, HeimdallClient(url) as client:
            proxy.thawed.clear()
            with pytest.raises(LocalizationTimeout, match=r"no resource alarm, .* cut off from its cluster"):
                await client.locate(capture(), timeout=0.5)
            proxy.thawed.set()
        broker.ctl("set_vm_memory_high_watermark", "absolute", "1MB")

        async def blames_the_alarm():
            with pytest.raises(LocalizationTimeout) as caught:
                await client.locate(capture(), timeout=1)
            assert caught.value.blocked == ("short of memory or disk space" in str(caught.value))
            return caught.value.blocked

        async with HeimdallClient(broker.url) as client, asyncio.timeout(PATIENCE_S):
            while not await blames_the_alarm():
                pass
