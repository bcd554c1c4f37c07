"""Oversized and unrouted jobs have queues of their own, which `heimdall dead` reads beside the other letters."""

# ruff: noqa: F811 - fixtures are imported

from uuid import uuid4

import aio_pika

from tests.integration.heimdall_apps.cli.commands.dead.test_dead import BODY, DEAD, QUEUE, SIGMF, World, world  # noqa: F401
from tests.integration.worker.amqp.test_hosted import replies_only
from tests.support.amqp10 import amqp10_sender, need_rabbitmq, proton
from tests.support.children import children_in_process  # noqa: F401
from tests.support.services import running_service
from worker.amqp.topology import TOO_LARGE

UNROUTED = "heimdall.unrouted"


async def misroute(world, job_id, **headers):
    """Publish a job with a routing key that nobody serves."""
    message = aio_pika.Message(
        BODY, message_id=job_id, user_id="guest", content_type="application/octet-stream", headers=headers
    )
    await (await world.channel.get_exchange("heimdall.iq")).publish(message, "localize.typo")


async def test_oversized_jobs_push_no_other_letter_out_and_can_be_replayed(own_station):
    """Together they exceed a dead-letter queue. One of them has another fault too."""
    async with (
        running_service(own_station, max_body_bytes=65_536, dead_max_bytes=2**20),
        await aio_pika.connect(own_station.amqp_url) as connection,
    ):
        jobs = await replies_only(connection)
        site = World(own_station.amqp_url, own_station.redis_url, jobs.channel)
        assert (await jobs.locate(b"odd", job_id="small")).code == "malformed_iq"
        for number in range(8):
            assert (await jobs.locate(bytes(300_000), job_id=f"large-{number}")).code == "too_large"
        assert (await jobs.locate(bytes(300_000), job_id="no id")).code == "malformed_envelope"
        first, *_, last, _ = await site.listed()
        assert (first, last, await site.count(DEAD)) == ("small", "large-7", 1)
        assert 0 < await site.count(TOO_LARGE) < 8
        assert (await site.json("replay", "large-7"))["counts"]["replayed"] == 1


async def test_unrouted_job_is_listed_and_replayed_with_the_right_key(world):
    """Its publisher cannot pass for another by imitating a worker's headers."""
    await misroute(world, "lost", sigmf=SIGMF, **{"heimdall-publisher": "operator", "heimdall-code": "internal"})
    (letter,) = (await world.json("list", "--code", "unrouted"))["letters"]
    assert (letter["job_id"], letter["publisher"], letter["routing_key"]) == ("lost", "guest", "localize.typo")
    assert (await world.json("replay", "--all", "--routing-key", "localize"))["counts"]["replayed"] == 1
    job = await world.take(QUEUE)
    assert (job.message_id, job.user_id, job.body, job.headers["sigmf"]) == ("lost", "guest", BODY, SIGMF)
    assert await world.listed() == []


async def test_replay_that_reaches_no_worker_says_so_and_keeps_the_job(world):
    """The broker confirms it like any other."""
    await misroute(world, "lost")
    (replayed,) = (await world.json("replay", "lost", code=1))["letters"]
    assert (replayed["result"], "'localize.typo'" in replayed["why"]) == ("kept", True)
    assert await world.listed() == ["lost"]


async def test_unrouted_jobs_are_dropped_only_by_name(world):
    """They have not failed, so clearing the dead letters spares them."""
    await world.die("failed")
    await misroute(world, "lost")
    await world.json("drop", "--all", "--yes")
    assert await world.listed() == ["lost"]
    await world.json("drop", "--code", "unrouted", "--yes")
    assert await world.listed() == []


async def test_letters_are_read_although_another_queue_is_missing(world):
    """A worker declares the missing queue when it starts."""
    await world.channel.queue_delete(TOO_LARGE)
    await world.die("failed")
    assert await world.listed() == ["failed"]


async def test_undeliverable_unrouted_job_blocks_nothing(world, broker):
    """AMQP 0-9-1 has no type for its property."""
    need_rabbitmq(broker)
    await world.die("failed")
    with amqp10_sender(world.amqp_url, f"/queues/{UNROUTED}") as sender:
        sender.send(proton.Message(id="odd", body=BODY, inferred=True, properties={"trace": uuid4()}))
    assert sorted(await world.listed()) == ["failed", "odd"]
