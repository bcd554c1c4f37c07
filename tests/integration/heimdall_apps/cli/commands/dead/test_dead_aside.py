"""Tests of `heimdall dead` with AMQP 1.0 messages that RabbitMQ 4 cannot deliver over AMQP 0-9-1."""

from collections.abc import AsyncIterator
from uuid import uuid4

import aio_pika
import pytest

from heimdall_apps.stack.broker import BrokerServer
from tests.integration.heimdall_apps.cli.commands.dead.test_dead import BODY, DEAD, QUEUE, SIGMF, World
from tests.support.amqp10 import amqp10_sender, need_rabbitmq, proton
from worker.amqp.topology import Topology

CULPRITS = {"uuid": uuid4(), "char": proton.char("x")}


@pytest.fixture
async def world(broker: BrokerServer, amqp_url: str, redis_url: str) -> AsyncIterator[World]:
    """Fill the dead-letter queue with two undeliverable messages between two ordinary ones."""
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


async def test_undeliverable_dead_letters_do_not_block_the_listing(world: World) -> None:
    """All dead letters are listed with their causes, and the queue is unchanged."""
    for _ in range(2):
        listed = (await world.json("list"))["letters"]
        assert [letter["job_id"] for letter in listed] == ["uuid", "char", "before", "behind"]
        assert "property trace is a uuid" in listed[0]["reason"]
        assert "property trace is a char" in listed[1]["reason"]
    assert await world.count(DEAD) == 4


async def test_show_command_prints_the_body_of_an_undeliverable_dead_letter(world: World) -> None:
    """`show --body` works for a message that can only be read over AMQP 1.0."""
    done = await world.run("show", "uuid", "--body", "-")
    assert (done.exit_code, done.stdout_bytes) == (0, BODY)


async def test_undeliverable_dead_letters_can_be_dropped(world: World) -> None:
    """Dropping the undeliverable messages leaves the ordinary dead letters in the queue."""
    dropped = (await world.json("drop", "uuid", "char", "--yes"))["dropped"]
    assert [letter["job_id"] for letter in dropped] == ["uuid", "char"]
    assert await world.listed() == ["before", "behind"]


async def test_replay_omits_properties_that_amqp_091_cannot_represent(world: World) -> None:
    """Every dead letter is replayed once, with only the headers that a worker reads."""
    done = await world.json("replay", "--all")
    assert done["counts"] == {"replayed": 4, "answered": 0, "kept": 0}
    jobs = [await world.take() for _ in range(4)]
    assert sorted(job.message_id or job.headers["sigmf"] for job in jobs) == ["before", "behind", "char", "uuid"]
    (job,) = [job for job in jobs if job.message_id == "uuid"]
    assert (job.body, job.headers["sigmf"], job.headers["session_id"]) == (BODY, SIGMF, "s")
    assert "trace" not in job.headers
    await world.until_empty()
    assert await world.count(QUEUE) == 0
