"""If a broker with somebody else's limits and policies refuses one message, that affects one job."""

import asyncio
import json
from dataclasses import replace
from itertools import count
from unittest.mock import Mock

import aio_pika
import pytest
from typer.testing import CliRunner

from heimdall.client.transport import subscriber
from heimdall_apps.cli.commands.doctor.service.host import older
from heimdall_apps.cli.commands.doctor.service.limits import judge_job_policy, judge_policy
from heimdall_apps.cli.main import app
from heimdall_apps.stack.broker import rabbitmq
from heimdall_apps.stack.rabbit_node import Programs, scripts
from tests.support.children import children_in_process  # noqa: F401
from tests.support.models import metadata, tone
from tests.support.own_servers import needs_own_servers
from tests.support.services import running_service
from tests.support.stack import management
from tests.support.station import Publisher
from tests.support.waiting import until
from worker.amqp import dead_letters, spare_channels
from worker.amqp.topology import DEAD, DEAD_ROUTING_KEY

LIMIT_BYTES = 65_536


@pytest.fixture(autouse=True)
def _quick_retries(monkeypatch):
    """Offer a refused letter again at once."""
    monkeypatch.setattr(dead_letters, "_PAUSE_S", 0.02)


@pytest.fixture
async def jobs(own_station):
    """A publisher that reads only its replies, so that dead letters stay in their queue."""
    async with await aio_pika.connect(own_station.amqp_url) as connection:
        yield await replies_only(connection)


async def replies_only(connection):
    """Return a publisher that consumes only its replies."""
    made = Publisher(connection, await connection.channel(on_return_raises=True))
    queue = await made.channel.declare_queue(exclusive=True)
    made.reply_queue = queue.name
    await queue.consume(made._on_reply, no_ack=True)
    return made


@pytest.fixture
def _rejecting(broker, vhost):
    """Give all queues the policy of a provider, and room for one message."""
    definition = {"overflow": "reject-publish", "max-length": 1}
    policy = {"pattern": r"^heimdall\.dead$", "definition": definition, "apply-to": "queues"}
    management(broker, "PUT", f"/policies/{vhost}/for-dead", policy)


async def fill_dead_queue(jobs):
    """Publish letters until the queue refuses one."""
    exchange = await jobs.channel.get_exchange(DEAD)
    with pytest.raises(aio_pika.exceptions.DeliveryError):  # noqa: PT012 - a quorum queue takes some beyond its limit
        for _ in range(100):
            await exchange.publish(aio_pika.Message(b"earlier"), DEAD_ROUTING_KEY)


async def refused(worker, message):
    """Return the worker's count of refused messages of one kind."""
    (line,) = (line for line in (await worker.get("/metrics")).splitlines() if f'total{{message="{message}"}}' in line)
    return float(line.split()[-1])


def doctor(amqp_url, *options):
    """Return what the doctor says about the broker."""
    ran = CliRunner().invoke(
        app, ["doctor", "--only", "rabbitmq", "--json", *options], env={"HEIMDALL_AMQP_URL": amqp_url}
    )
    assert ran.exit_code == 0, ran.output
    return ran.stdout


@pytest.mark.usefixtures("_rejecting")
async def test_letters_wait_for_a_queue_that_refuses_briefly_and_stop_no_other_job(own_station, jobs, monkeypatch):
    """There are more bad jobs than the prefetch count. All are answered at once, and no letter is lost."""
    monkeypatch.setattr(dead_letters, "PATIENCE_S", 3600.0)
    async with running_service(own_station, max_batch_size=2, prefetch_count=8) as worker:
        await fill_dead_queue(jobs)
        for number in range(12):
            assert (await jobs.locate(b"odd", job_id=f"bad-{number}")).code == "malformed_iq"
        assert (await jobs.locate(tone(1))).code is None
        await until(lambda: worker.service._broker.held == 6, "most of the prefetch to wait for its letters")
        kept = set()

        async def keep(letter):
            kept.add(letter.headers.get("heimdall-job-id"))

        await (await jobs.channel.get_queue(DEAD)).consume(keep, no_ack=True)
        await worker.service._dead_letters.drain()  # A consumer can get a letter before the worker gets its confirm.
        await until(lambda: kept >= {f"bad-{number}" for number in range(12)} and not worker.service._broker.held)
        assert not worker.logged("broker.lost") + worker.logged("dead_letter.not_kept")
        assert await worker.metric("heimdall_dead_letters_total") == 12


@pytest.mark.usefixtures("_rejecting")
async def test_letter_is_given_up_if_the_queue_goes_on_refusing(own_station, jobs, broker, monkeypatch):
    """Its job is acknowledged, and the loss is counted and logged. The doctor names the policy."""
    monkeypatch.setattr(dead_letters, "PATIENCE_S", 1.0)
    async with running_service(own_station) as worker:
        await fill_dead_queue(jobs)
        assert (await jobs.locate(b"odd", job_id="bad")).code == "malformed_iq"
        await until(lambda: worker.logged("dead_letter.not_kept") and not worker.service._broker.held)
        assert [line["job_id"] for line in worker.logged("dead_letter.not_kept")] == ["bad"]
        assert (await refused(worker, "dead_letter"), await worker.metric("heimdall_dead_letters_total")) == (1, 0)
        assert not worker.logged("broker.lost")

        async def names_policy():
            found = await asyncio.to_thread(doctor, own_station.amqp_url, "--management-url", broker.management_url)
            return "it sets overflow to reject-publish" in found

        await until(names_policy)


@pytest.mark.usefixtures("_rejecting")
async def test_queue_that_takes_a_letter_now_and_then_counts_as_refusing(own_station, jobs, monkeypatch):
    """Otherwise, letters would pile up in the worker without any report."""
    monkeypatch.setattr(dead_letters, "PATIENCE_S", 2.0)
    async with running_service(own_station) as worker:
        await fill_dead_queue(jobs)
        dead, numbers = await jobs.channel.get_queue(DEAD), count()

        async def is_reported_although_letters_leave():
            await dead.get(no_ack=True, fail=False)
            for _ in range(3):
                await jobs.locate(b"odd", job_id=f"bad-{next(numbers)}")
            return await worker.metric("heimdall_dead_letters_total") > 0 and worker.logged("dead_letter.not_kept")

        await until(is_reported_although_letters_leave)


@pytest.mark.parametrize(
    ("policy", "effects"),
    [
        ({"max-length": 8_000_000, "delivery-limit": -1}, []),
        ({"delivery-limit": 2}, ["letters are deleted after `heimdall dead` has read them 2 times"]),
        ({"message-ttl": 60_000, "expires": 600_000}, ["deleted after 60 s", "deleted after 600 s without use"]),
    ],
)
def test_doctor_names_each_policy_that_deletes_letters(policy, effects):
    """Such policies win against the queue's own arguments."""
    findings = list(judge_policy({"name": DEAD, "effective_policy_definition": policy}))
    assert len(findings) == len(effects)
    assert all(effect in str(finding) for finding, effect in zip(findings, effects, strict=True))


@pytest.mark.parametrize(
    ("queue", "policy", "effects"),
    [
        ("heimdall.inference", {"overflow": "reject-publish", "max-length": 10}, []),
        ("heimdall.inference", {"overflow": "drop-head"}, ["confirms new jobs and drops older ones"]),
        ("heimdall.inference", {"message-ttl": 60_000, "expires": 9000}, ["waited for 60 s", "deleted after 9 s"]),
        ("heimdall.unrouted", {}, ["rabbitmqctl --vhost=/ set_policy"]),
        ("heimdall.unrouted", {"overflow": "reject-publish"}, []),
    ],
)
def test_doctor_names_each_policy_that_loses_waiting_jobs(queue, policy, effects):
    """For unrouted jobs, it prints the command that sets the missing policy."""
    findings = list(judge_job_policy({"name": queue, "vhost": "/", "effective_policy_definition": policy}))
    assert all(effect in str(finding) for finding, effect in zip(findings, effects, strict=True))


async def test_draining_worker_does_not_acknowledge_a_job_whose_letter_was_refused():
    """Its prefetch count is 0, which leaves no share for such jobs. The job returns to the queue instead."""
    session = Mock(prefetch_in_use=0)
    letter = dead_letters.DeadLetter(Mock(), Mock(body=b"job"), session, on_kept=Mock())
    sender = dead_letters.DeadLetterSender(on_not_kept := Mock())
    assert sender.retry([letter]) == [letter.job]
    await sender.close()
    assert (session.ack.called, on_not_kept.called) == (False, False)


async def test_outcome_above_the_size_limit_is_stored_and_answered_with_too_large(own_station, strict_amqp_url):
    """A retry gets the same reply, and the jobs beside it are not affected."""
    windows = [{"sample_start": 256 * index, "sample_count": 1024} for index in range(20)]
    job = {"job_id": "large", "sigmf": metadata(**{"heimdall:samples": windows})}
    async with (
        running_service(replace(own_station, amqp_url=strict_amqp_url)) as worker,
        await aio_pika.connect(strict_amqp_url) as connection,
    ):
        jobs = await replies_only(connection)
        first, healthy = await asyncio.gather(jobs.locate(tone(n=6144), **job), jobs.locate(tone(1)))
        again = await jobs.locate(tone(n=6144), **job)
        assert (first.code, first.json["errors"][0]["expected"], healthy.code) == ("too_large", LIMIT_BYTES, None)
        assert again.body == first.body
        assert len(json.loads(own_station.redis.get("heimdall:result:large"))["predictions"]) == len(windows)
        assert (await refused(worker, "reply"), worker.logged("broker.lost")) == (2, [])
        assert f"max_message_size is {LIMIT_BYTES}" in await asyncio.to_thread(doctor, strict_amqp_url)


async def test_event_and_letter_above_the_size_limit_are_reported(own_station, jobs):
    """A job may have entered the queue through a node with a higher limit, or before the limit was lowered."""
    async with running_service(own_station) as worker:
        sizes = worker.service._broker.session._sizes
        sizes.accepted_bytes, sizes._is_exact = 2000, True
        assert (await jobs.locate(tone(1))).code == "too_large"
        assert (await jobs.locate(bytes(3001), job_id="bad")).code == "malformed_iq"
        await until(lambda: worker.logged("event.too_large") and not worker.service._broker.held)
        assert [await refused(worker, kind) for kind in ("reply", "event", "dead_letter")] == [1, 1, 1]
        assert not worker.logged("broker.lost")


async def test_a_full_subscriber_does_not_multiply_the_events_of_others(own_station, jobs, monkeypatch):
    """While a session is new, it retries what is nacked. An event goes to every subscriber at each attempt."""
    monkeypatch.setattr(spare_channels, "PATIENCE_S", 2.0)
    monkeypatch.setattr(spare_channels, "_PAUSE_S", 0.01)
    async with running_service(own_station) as worker:
        full = await jobs.channel.declare_queue(
            exclusive=True, arguments={"x-max-length": 0, "x-overflow": "reject-publish"}
        )
        healthy = await jobs.channel.declare_queue(exclusive=True)
        for queue in (full, healthy):
            await queue.bind("heimdall.events", "#")
        await jobs.locate(tone(1))
        await until(lambda: not worker.service._broker.held and not worker.service._outbox.unconfirmed)
        assert await jobs.queue_counts(healthy.name) in {1, 2}


async def test_subscribers_queue_drops_old_events_under_a_rejecting_policy(amqp_url, broker, vhost):
    """Otherwise, a slow subscriber would make the broker refuse the events of all."""
    policy = {"pattern": ".*", "definition": {"overflow": "reject-publish"}, "apply-to": "queues"}
    management(broker, "PUT", f"/policies/{vhost}/for-all", policy)
    async with await aio_pika.connect(amqp_url) as connection:
        channel = await connection.channel()
        queue = await subscriber._declare(channel, 1)
        for body in (b"old", b"older", b"new"):
            await channel.default_exchange.publish(aio_pika.Message(body), queue.name)
        assert (await queue.get(no_ack=True)).body == b"new"


@pytest.mark.slow
@needs_own_servers
@pytest.mark.expects_log("consumer.failed", "NOT_ALLOWED")
async def test_worker_serves_with_fewer_consumers_and_names_the_limit(own_station):
    """So does the doctor."""
    if older(Programs.find(download=scripts() is None).version, "3.13"):
        pytest.skip("RabbitMQ limits the consumers of a channel from 3.13")
    with rabbitmq(config={"consumer_max_per_channel": "3"}) as limited:
        async with (
            running_service(replace(own_station, amqp_url=limited.url)) as worker,
            await aio_pika.connect(limited.url) as connection,
        ):
            await until(lambda: worker.logged("consumer.limited") and worker.logged("consumer.started"))
            assert (await (await replies_only(connection)).locate(tone(1))).code is None
            (warning,) = worker.logged("consumer.limited")
        assert "only 3 consumer(s)" in warning["error"]
        assert "raise RabbitMQ's consumer_max_per_channel to 6" in await asyncio.to_thread(doctor, limited.url)
