"""Jobs published over AMQP 1.0 with a real client, and the errors for those that cannot work."""

import asyncio
import json
import re
import time
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from uuid import uuid4

import aio_pika
import pytest

from tests.support.amqp10 import (
    EXCHANGE,
    QUEUE,
    DirectReplyTo,
    amqp10_connection,
    amqp10_sender,
    need_rabbitmq,
    proton,
)
from tests.support.models import metadata, tone
from tests.support.stack import management
from tests.support.station import Station, publisher
from worker.stack import BrokerServer

ROOT = Path(__file__).parents[2]
JOBS = 1000
CULPRIT_AT = 500


@pytest.fixture(autouse=True)
def rabbitmq_4(broker: BrokerServer) -> None:
    """Skip the tests unless the broker is RabbitMQ 4."""
    need_rabbitmq(broker)


def job(number: int, **changes: object) -> Any:
    """Build a job as AMQP 1.0 clients do: one data section, and named properties."""
    values = {
        "id": f"job-{number}",
        "body": tone(number),
        "inferred": True,
        "content_type": "application/octet-stream",
        "properties": {"sigmf": json.dumps(metadata())},
    }
    return proton.Message(**(values | changes))


def outcomes(station: Station, ids: list[str]) -> dict[str, str | None]:
    """Wait until each job has an outcome; return codes by job id, None for a result."""
    names = [f"heimdall:result:{job_id}" for job_id in ids]
    deadline = time.monotonic() + 120
    with station.redis as redis:
        while None in (found := redis.mget(names)):
            assert time.monotonic() < deadline, f"{found.count(None)} of {len(ids)} have no outcome"
            time.sleep(0.1)
    return {job_id: json.loads(body).get("code") for job_id, body in zip(ids, found, strict=True)}


@pytest.mark.slow
@pytest.mark.parametrize("culprit", [uuid4(), proton.char("x")], ids=["uuid", "char"])
async def test_a_message_that_the_broker_cannot_deliver(own_station: Station, culprit: object) -> None:
    """Only its own delivery count rises: it reaches the limit, and every other job is located."""
    own_station.worker()
    with amqp10_sender(own_station.amqp_url) as sender:
        for number in range(JOBS):
            trace = {"trace": culprit} if number == CULPRIT_AT else {}
            sender.send(job(number, properties={"sigmf": json.dumps(metadata()), **trace}))
    codes = outcomes(own_station, [f"job-{number}" for number in range(JOBS) if number != CULPRIT_AT])
    assert set(codes.values()) == {None}
    assert await lengths(own_station) == {"heimdall.inference": 0, "heimdall.dead": 1}


async def lengths(station: Station) -> dict[str, int]:
    """Number of messages in each queue, once the broker has no jobs left."""
    async with await aio_pika.connect(station.amqp_url) as connection:
        channel = await connection.channel()
        while True:
            found = [await channel.declare_queue(f"heimdall.{name}", passive=True) for name in ("inference", "dead")]
            counts = {queue.name: queue.declaration_result.message_count or 0 for queue in found}
            if not counts["heimdall.inference"] and counts["heimdall.dead"]:
                return counts
            await asyncio.sleep(0.1)


@pytest.mark.parametrize("address", [QUEUE, EXCHANGE])
def test_ids_and_bodies_of_amqp10(own_station: Station, address: str) -> None:
    """Job ids may be text, numbers and UUIDs; properties become headers, and the data section is the body."""
    own_station.worker()
    uuid, number = uuid4(), 10**15 + len(address)
    with amqp10_sender(own_station.amqp_url, address) as sender:
        sender.send(job(1, id=f"text{len(address)}"))
        sender.send(job(2, id=proton.ulong(number)))
        sender.send(job(3, id=uuid))
    codes = outcomes(own_station, [f"text{len(address)}", str(number), str(uuid)])
    assert set(codes.values()) == {None}


async def test_what_amqp10_cannot_say_is_named(own_station: Station) -> None:
    """A binary id and a value section are refused, and the dead letter has the reason."""
    own_station.worker()
    async with publisher(own_station.amqp_url) as jobs:
        with amqp10_sender(own_station.amqp_url) as sender:
            sender.send(job(1, id=b"\x01\x02"))
            sender.send(job(2, id="value", body="text", inferred=False))
        await jobs.until(lambda: len(jobs.dead) == 2)
        reasons = {letter.headers["heimdall-reason"] for letter in jobs.dead}
    assert any("message-id is binary" in reason for reason in reasons)
    assert any("AMQP 1.0 value" in reason for reason in reasons)


def login(broker: BrokerServer, station: Station, read: str) -> str:
    """URL of a user who may publish jobs and read these queues."""
    at = urlsplit(station.amqp_url)
    user = f"user-{uuid4().hex[:8]}"
    management(broker, "PUT", f"/users/{user}", {"password": user, "tags": ""})
    permissions = {"configure": "^$", "write": r"^heimdall\.iq$", "read": read}
    management(broker, "PUT", f"/permissions/{at.path.removeprefix('/')}/{user}", permissions)
    return at._replace(netloc=f"{user}:{user}@{at.hostname}:{at.port}").geturl()


def test_direct_replies_of_amqp10(own_station: Station, broker: BrokerServer) -> None:
    """From RabbitMQ 4.2 on, a link can have a reply address, with the permission in docs/wire.md."""
    need_rabbitmq(broker, (4, 2))
    own_station.worker()
    (read,) = re.findall(r"permission to read\s+`(.*)`", (ROOT / "docs/wire.md").read_text(encoding="utf-8"))
    with amqp10_connection(login(broker, own_station, read)) as connection:
        replies = connection.create_receiver(None, credit=1, options=DirectReplyTo())
        sender = connection.create_sender(EXCHANGE)
        sender.send(job(1, reply_to=replies.link.remote_source.address, correlation_id="asked"))
        reply = replies.receive(timeout=60)
    assert (reply.correlation_id, reply.content_type) == ("asked", "application/json")
    assert json.loads(bytes(reply.body))["job_id"] == "job-1"
    with amqp10_connection(login(broker, own_station, "^$")) as connection:
        link = connection.container.create_receiver(connection.conn, None, options=DirectReplyTo())
        connection.wait(lambda: link.session.remote_condition is not None)
        assert link.session.remote_condition.name == "amqp:unauthorized-access"
