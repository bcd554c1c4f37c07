"""`heimdall dead` with a letter that RabbitMQ 4 cannot deliver by AMQP 0-9-1."""

from collections.abc import AsyncIterator
from uuid import uuid4

import aio_pika
import pytest

from tests.integration.test_dead import BODY, DEAD, QUEUE, SIGMF, World
from tests.support.amqp10 import amqp10_sender, need_rabbitmq, proton
from worker.amqp.topology import Topology
from worker.stack import BrokerServer

CULPRITS = {"uuid": uuid4(), "char": proton.char("x")}


@pytest.fixture
async def world(broker: BrokerServer, amqp_url: str, redis_url: str) -> AsyncIterator[World]:
    """A queue with a letter, an undeliverable one of each kind, and another letter."""
    need_rabbitmq(broker)
    async with await aio_pika.connect(amqp_url) as connection:
        channel = await connection.channel()
        await Topology(QUEUE, "localize", 2**20, 2**28, declare=True).establish(connection.channel, 15)
        it = World(amqp_url, redis_url, channel)
        await it.die("before")
        with amqp10_sender(amqp_url, f"/queues/{DEAD}") as sender:
            for kind, value in CULPRITS.items():
                properties = {"trace": value, "sigmf": SIGMF, "session_id": "s"}
                sender.send(proton.Message(id=kind, body=BODY, inferred=True, properties=properties))
        await it.die("behind")
        yield it


async def test_letters_behind_it_are_read(world: World) -> None:
    """All are listed in order with their causes, and the queue is unchanged."""
    for _ in range(2):
        listed = (await world.json("list"))["letters"]
        assert [letter["job_id"] for letter in listed] == ["uuid", "char", "before", "behind"]
        assert "property trace is a uuid" in listed[0]["reason"]
        assert "property trace is a char" in listed[1]["reason"]
    assert await world.count(DEAD) == 4


async def test_it_is_shown_with_its_body(world: World) -> None:
    """It is shown like any other letter."""
    done = await world.run("show", "uuid", "--body", "-")
    assert (done.exit_code, done.stdout_bytes) == (0, BODY)


async def test_it_is_dropped(world: World) -> None:
    """Only this letter is dropped; afterwards AMQP 0-9-1 can read the queue again."""
    dropped = (await world.json("drop", "uuid", "char", "--yes"))["dropped"]
    assert [letter["job_id"] for letter in dropped] == ["uuid", "char"]
    assert await world.listed() == ["before", "behind"]


async def test_it_is_replayed_without_what_cannot_be_said(world: World) -> None:
    """It is replayed with the headers that a worker reads, and so are those behind it, each once."""
    done = await world.json("replay", "--all")
    assert done["counts"] == {"replayed": 4, "answered": 0, "kept": 0}
    jobs = [await world.take() for _ in range(4)]
    assert sorted(job.message_id or job.headers["sigmf"] for job in jobs) == ["before", "behind", "char", "uuid"]
    (job,) = [job for job in jobs if job.message_id == "uuid"]
    assert (job.body, job.headers["sigmf"], job.headers["session_id"]) == (BODY, SIGMF, "s")
    assert "trace" not in job.headers
    await world.until_empty()
    assert await world.count(QUEUE) == 0
