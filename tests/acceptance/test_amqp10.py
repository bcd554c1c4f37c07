"""Tests of valid and invalid jobs published by a real AMQP 1.0 client."""

import asyncio
import json
import re
import time
from typing import Any
from urllib.parse import urlsplit
from uuid import uuid4

import aio_pika
import pytest

from heimdall_apps.stack.broker import BrokerServer
from tests.support.amqp10 import (
    EXCHANGE,
    QUEUE,
    DirectReplyTo,
    amqp10_connection,
    amqp10_sender,
    need_rabbitmq,
    proton,
)
from tests.support.checkout import ROOT
from tests.support.models import metadata, tone
from tests.support.stack import management
from tests.support.station import Station, publisher

JOBS = 1000
CULPRIT_AT = 500


@pytest.fixture(autouse=True)
def rabbitmq_4(broker: BrokerServer) -> None:
    """Skip the tests unless the broker is RabbitMQ 4."""
    need_rabbitmq(broker)


def job(number: int, **changes: object) -> Any:
    """Build a job as an AMQP 1.0 message with one data section and application properties."""
    values = {
        "id": f"job-{number}",
        "body": tone(number),
        "inferred": True,
        "content_type": "application/octet-stream",
        "properties": {"sigmf": json.dumps(metadata())},
    }
    return proton.Message(**(values | changes))


def outcomes(station: Station, ids: list[str]) -> dict[str, str | None]:
    """Wait for all jobs to finish and return each job's error code (None for success)."""
    names = [f"heimdall:result:{job_id}" for job_id in ids]
    deadline = time.monotonic() + 120
    with station.redis as redis:
        while None in (found := redis.mget(names)):
            assert time.monotonic() < deadline, f"{found.count(None)} of {len(ids)} have no outcome"
            time.sleep(0.1)
    return {job_id: json.loads(body).get("code") for job_id, body in zip(ids, found, strict=True)}


@pytest.mark.slow
@pytest.mark.parametrize("culprit", [uuid4(), proton.char("x")], ids=["uuid", "char"])
async def test_undeliverable_message_is_dead_lettered_without_affecting_other_jobs(
    own_station: Station, culprit: object
) -> None:
    """Only the message that the broker cannot deliver reaches the delivery limit. All other jobs succeed."""
    own_station.worker()
    with amqp10_sender(own_station.amqp_url) as sender:
        for number in range(JOBS):
            trace = {"trace": culprit} if number == CULPRIT_AT else {}
            sender.send(job(number, properties={"sigmf": json.dumps(metadata()), **trace}))
    codes = outcomes(own_station, [f"job-{number}" for number in range(JOBS) if number != CULPRIT_AT])
    assert set(codes.values()) == {None}
    assert await lengths(own_station) == {"heimdall.inference": 0, "heimdall.dead": 1}


async def lengths(station: Station) -> dict[str, int]:
    """Wait until the job queue is empty and a dead letter exists, then return both queue lengths."""
    async with await aio_pika.connect(station.amqp_url) as connection:
        channel = await connection.channel()
        while True:
            found = [await channel.declare_queue(f"heimdall.{name}", passive=True) for name in ("inference", "dead")]
            counts = {queue.name: queue.declaration_result.message_count or 0 for queue in found}
            if not counts["heimdall.inference"] and counts["heimdall.dead"]:
                return counts
            await asyncio.sleep(0.1)


@pytest.mark.parametrize("address", [QUEUE, EXCHANGE])
def test_job_id_may_be_a_string_a_number_or_a_uuid(own_station: Station, address: str) -> None:
    """A job sent over AMQP 1.0 may have a string, a number or a UUID as its id.

    The message's properties become the job's headers, and its data section becomes the job's body.
    """
    own_station.worker()
    uuid, number = uuid4(), 10**15 + len(address)
    with amqp10_sender(own_station.amqp_url, address) as sender:
        sender.send(job(1, id=f"text{len(address)}"))
        sender.send(job(2, id=proton.ulong(number)))
        sender.send(job(3, id=uuid))
    codes = outcomes(own_station, [f"text{len(address)}", str(number), str(uuid)])
    assert set(codes.values()) == {None}


async def test_message_with_a_binary_id_or_an_amqp_value_body_is_dead_lettered(own_station: Station) -> None:
    """A message with a binary id or an AMQP value section is rejected, and its dead letter says why."""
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
    """Create a user who may publish jobs and read the queues matching `read`, and return their AMQP URL."""
    at = urlsplit(station.amqp_url)
    user = f"user-{uuid4().hex[:8]}"
    management(broker, "PUT", f"/users/{user}", {"password": user, "tags": ""})
    permissions = {"configure": "^$", "write": r"^heimdall\.iq$", "read": read}
    management(broker, "PUT", f"/permissions/{at.path.removeprefix('/')}/{user}", permissions)
    return at._replace(netloc=f"{user}:{user}@{at.hostname}:{at.port}").geturl()


def test_direct_reply_to_works_with_the_documented_permission(own_station: Station, broker: BrokerServer) -> None:
    """On RabbitMQ 4.2 and later, direct reply-to works if the user has the permission given in docs/wire.md."""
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
