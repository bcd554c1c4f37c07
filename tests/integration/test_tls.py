"""Tests of working and misconfigured TLS connections to RabbitMQ and Redis."""

import asyncio
import json
from asyncio.constants import SSL_SHUTDOWN_TIMEOUT
from collections.abc import Iterator
from pathlib import Path

import aio_pika
import pytest
import redis as redis_client
from aio_pika.abc import AbstractIncomingMessage, AbstractQueue
from prometheus_client import CollectorRegistry, Counter

from heimdall import BrokerUnreachable, HeimdallClient
from heimdall.client.transport.control import open_fleet
from heimdall.infra.redis.client import connect
from tests.support.children import children_in_process  # noqa: F401
from tests.support.models import metadata, tone
from tests.support.secured import HOST, Secured
from tests.support.services import running_service
from tests.support.station import PATIENCE_S, Station, station
from tests.support.waiting import until
from worker.store.connection import StoreConnection

CASES = ("wrong CA", "wrong host name", "plaintext server", "plaintext client")
EXPECTED = {
    ("RabbitMQ", "wrong CA"): "self-signed certificate in certificate chain",
    ("RabbitMQ", "wrong host name"): "certificate is not valid for '127.0.0.1'",
    ("RabbitMQ", "plaintext server"): "[SSL: WRONG_VERSION_NUMBER]",
    ("RabbitMQ", "plaintext client"): "if this port requires TLS",
    ("Redis", "wrong CA"): "the server's certificate is not signed by a trusted authority",
    ("Redis", "wrong host name"): "the server's certificate is for another host",
    ("Redis", "plaintext server"): "this is its TLS port",
    ("Redis", "plaintext client"): "if this port requires TLS",
}


def urls(secured: Secured, case: str) -> tuple[str, str]:
    """Return the broker and Redis URLs for the named TLS misconfiguration."""
    match case:
        case "wrong CA":
            return secured.amqps("worker", ca=secured.other_ca), secured.rediss("worker", ca=secured.other_ca)
        case "wrong host name":
            return secured.amqps("worker", host="127.0.0.1"), secured.rediss("worker", host="127.0.0.1")
        case "plaintext server":
            return secured.amqps("worker", port=secured.amqp_port), secured.rediss("worker", port=secured.redis_port)
        case "plaintext client":
            amqp = secured.amqp("worker").replace(f":{secured.amqp_port}/", f":{secured.amqps_port}/")
            return amqp, secured.redis("worker").replace(f":{secured.redis_port}/", f":{secured.rediss_port}/")
    raise AssertionError(case)


@pytest.fixture(scope="module")
def tracking_uri(registry_file: Path) -> str:
    """Return the URI of a working registry, so that only TLS can keep a worker from being ready."""
    return f"sqlite:///{registry_file}"


@pytest.fixture(scope="module")
def secure_station(secured: Secured, tracking_uri: str) -> Iterator[Station]:
    """Run a worker that connects over TLS as the restricted `worker` user."""
    with station(secured.amqps("worker"), secured.rediss("worker"), tracking_uri) as it:
        it.worker(HEIMDALL_DECLARE_TOPOLOGY="false", HEIMDALL_CONTROL_USERS="operator")
        yield it


async def test_job_is_located_over_tls_with_least_privilege(secured: Secured, secure_station: Station) -> None:
    """The restricted `client` user can publish a job, receive the reply and read the result from Redis."""
    connection = await aio_pika.connect(secured.amqps("client"))
    async with connection:
        channel = await connection.channel(on_return_raises=True)
        replies = await channel.declare_queue("heimdall.reply.client.test", exclusive=True)
        exchange = await channel.get_exchange("heimdall.iq", ensure=False)
        message = aio_pika.Message(
            tone(),
            message_id="secure-1",
            content_type="application/octet-stream",
            headers={"sigmf": json.dumps(metadata())},
            reply_to=replies.name,
            user_id="client",
        )
        await exchange.publish(message, "localize", mandatory=True, timeout=PATIENCE_S)
        reply = (await _first(replies)).body
    assert json.loads(reply)["job_id"] == "secure-1"
    with redis_client.Redis.from_url(secured.rediss("client")) as store:
        assert json.loads(store.get("heimdall:result:secure-1"))["position"] == json.loads(reply)["position"]


async def test_restricted_worker_can_dead_letter_an_invalid_job(secured: Secured, secure_station: Station) -> None:
    """The `worker` user publishes the dead letter, and the `operator` user can read it."""
    async with await aio_pika.connect(secured.amqps("acquisition")) as connection:
        channel = await connection.channel(on_return_raises=True)
        exchange = await channel.get_exchange("heimdall.iq", ensure=False)
        message = aio_pika.Message(b"odd", message_id="secure-2", content_type="text/plain")
        await exchange.publish(message, "localize", mandatory=True, timeout=PATIENCE_S)
    async with await aio_pika.connect(secured.amqps("operator")) as connection:
        channel = await connection.channel()
        letter = await _first(await channel.get_queue("heimdall.dead"))
    assert letter.headers["heimdall-code"] == "malformed_envelope"


async def test_operator_can_command_workers_over_tls(secured: Secured, secure_station: Station) -> None:
    """The restricted `operator` and `worker` users can both use the control exchange."""
    async with open_fleet(secured.amqps("operator")) as fleet:
        answers = await fleet.roll_call()
    assert [answer.ok for answer in answers.values()] == [True]


@pytest.mark.parametrize("case", CASES)
async def test_worker_reports_the_cause_of_a_tls_failure(secured: Secured, tracking_uri: str, case: str) -> None:
    """The log and readiness probe give the cause without the password, and the worker stays live."""
    world = Station(*urls(secured, case), tracking_uri)
    async with running_service(world, ready=False, redis_timeout_s=2, declare_topology=False) as worker:
        for server, event in (("RabbitMQ", "broker.unavailable"), ("Redis", "store.down")):
            text = EXPECTED[server, case]
            await until(lambda event=event, text=text: any(text in line["error"] for line in worker.logged(event)))
            await worker.until_reported(text)
        assert await worker.problems("live") == ""
        assert "starting" in await worker.problems("startup")
    assert not {line["event"] for line in worker.log} & {"broker.connected", "store.up", "consumer.started"}
    assert "worker:worker" not in str(worker.log)


@pytest.mark.parametrize(
    ("case", "text"),
    [("wrong CA", "certificate verify failed"), ("wrong host name", "not valid for"), ("plaintext server", "SSL")],
)
async def test_client_reports_the_cause_of_a_tls_failure(secured: Secured, case: str, text: str) -> None:
    """The client's error gives the cause and the host, but not the password."""
    url = urls(secured, case)[0].replace("worker:worker", "client:client")
    with pytest.raises(BrokerUnreachable, match=text) as caught:
        async with asyncio.timeout(PATIENCE_S), HeimdallClient(url, connect_timeout=0.5):
            pass
    assert "client:client" not in str(caught.value)
    assert HOST in str(caught.value) or "127.0.0.1" in str(caught.value)


async def _first(queue: AbstractQueue) -> AbstractIncomingMessage:
    """Wait for a message in the queue, and return it."""
    return await until(lambda: queue.get(fail=False, no_ack=True))


async def test_tls_connection_to_a_hung_redis_can_be_closed(secured: Secured) -> None:
    """Closing the store does not block on the TLS shutdown reply of a hung server."""
    store = StoreConnection(
        connect(secured.rediss("worker"), 0.5),
        hold=1.0,
        failures=Counter("failures", "x", registry=CollectorRegistry()),
        on_change=lambda _: None,
    )
    await store.commands.execute("PING")
    secured.store.pause()
    try:
        closed, _ = await asyncio.wait({asyncio.create_task(store.close())}, timeout=SSL_SHUTDOWN_TIMEOUT / 2)
    finally:
        secured.store.resume()
    assert closed, "it waits until asyncio gives up on the TLS shutdown"
    assert await store.commands.execute("PING")
    await store.close()
