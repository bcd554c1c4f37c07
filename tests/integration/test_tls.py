"""TLS to RabbitMQ and Redis, with certificates made here: what works, and what is refused before a login is sent."""

import asyncio
import json
from collections.abc import Iterator
from pathlib import Path

import aio_pika
import pytest
import redis as redis_client
from aio_pika.abc import AbstractIncomingMessage, AbstractQueue
from prometheus_client import CollectorRegistry, Counter

from heimdall import BrokerUnreachable, HeimdallClient
from heimdall.amqp.control import open_fleet
from heimdall.store.client import connect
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
    ("RabbitMQ", "plaintext client"): "does this port require TLS?",
    ("Redis", "wrong CA"): "its certificate is not signed by a trusted authority",
    ("Redis", "wrong host name"): "its certificate is for another host",
    ("Redis", "plaintext server"): "is this a TLS port?",
    ("Redis", "plaintext client"): "does this port require TLS?",
}


def urls(secured: Secured, case: str) -> tuple[str, str]:
    """URLs of the broker and of Redis for one way to get it wrong."""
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
    """A registry that serves, so that nothing else keeps a worker from being ready."""
    return f"sqlite:///{registry_file}"


@pytest.fixture(scope="module")
def secure_station(secured: Secured, tracking_uri: str) -> Iterator[Station]:
    """A ready worker on TLS, under the permissions of `worker`."""
    with station(secured.amqps("worker"), secured.rediss("worker"), tracking_uri) as it:
        it.worker(HEIMDALL_DECLARE_TOPOLOGY="false", HEIMDALL_CONTROL_USERS="operator")
        yield it


async def test_a_job_goes_through_on_tls_with_least_privilege(secured: Secured, secure_station: Station) -> None:
    """`client` publishes and is answered, and finds the result in Redis, with no more rights than the table."""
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


async def test_a_broken_job_reaches_the_dead_letters_under_the_worker_s_permissions(
    secured: Secured, secure_station: Station
) -> None:
    """Dead letter and event are published by `worker`, read by `operator`."""
    async with await aio_pika.connect(secured.amqps("acquisition")) as connection:
        channel = await connection.channel(on_return_raises=True)
        exchange = await channel.get_exchange("heimdall.iq", ensure=False)
        message = aio_pika.Message(b"odd", message_id="secure-2", content_type="text/plain")
        await exchange.publish(message, "localize", mandatory=True, timeout=PATIENCE_S)
    async with await aio_pika.connect(secured.amqps("operator")) as connection:
        channel = await connection.channel()
        letter = await _first(await channel.get_queue("heimdall.dead"))
    assert letter.headers["heimdall-code"] == "malformed_envelope"


async def test_an_operator_commands_workers_on_tls(secured: Secured, secure_station: Station) -> None:
    """Worker and operator meet on the control exchange under their own permissions."""
    async with open_fleet(secured.amqps("operator")) as fleet:
        answers = await fleet.roll_call()
    assert [answer.ok for answer in answers.values()] == [True]


@pytest.mark.parametrize("case", CASES)
async def test_a_worker_that_cannot_trust_a_server_says_why(secured: Secured, tracking_uri: str, case: str) -> None:
    """In its log and its health check, without a password. It is alive, and has never been ready."""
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
async def test_a_client_refuses_what_it_cannot_trust(secured: Secured, case: str, text: str) -> None:
    """`heimdall locate` and the Python client end with the reason, and without the password."""
    url = urls(secured, case)[0].replace("worker:worker", "client:client")
    with pytest.raises(BrokerUnreachable, match=text) as caught:
        async with asyncio.timeout(PATIENCE_S), HeimdallClient(url, connect_timeout=0.5):
            pass
    assert "client:client" not in str(caught.value)
    assert HOST in str(caught.value) or "127.0.0.1" in str(caught.value)


async def _first(queue: AbstractQueue) -> AbstractIncomingMessage:
    """The first message of a queue, once it comes."""
    return await until(lambda: queue.get(fail=False, no_ack=True))


async def test_a_silent_redis_can_be_left(secured: Secured) -> None:
    """Closing TLS needs an answer. A worker that stops does not insist on it."""
    store = StoreConnection(
        connect(secured.rediss("worker"), 0.5),
        hold=1.0,
        failures=Counter("failures", "x", registry=CollectorRegistry()),
        on_change=lambda _: None,
    )
    await store.commands.execute("PING")
    secured.store.pause()
    try:
        await store.close()
    finally:
        secured.store.resume()
