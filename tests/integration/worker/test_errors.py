"""Tests of how a worker handles invalid jobs, conflicting job ids and bad reply addresses."""

import asyncio
import json
from urllib.parse import urlsplit
from uuid import uuid4

import pytest
from aio_pika.abc import AbstractIncomingMessage

from heimdall.wire.problems import ERROR_TABLE, ErrorCode, Problem
from heimdall_apps.stack.broker import BrokerServer
from tests.support.bad_jobs import BAD_JOBS, NOT_DEAD
from tests.support.metrics import value
from tests.support.models import metadata, tone
from tests.support.stack import EVERYTHING, management
from tests.support.station import Publisher, Station, publisher

UNDELIVERABLE = "heimdall_undeliverable_replies_total"


@pytest.mark.parametrize("kind", BAD_JOBS)
async def test_invalid_job_gets_an_error_reply_and_is_dead_lettered(
    kind: str, jobs: Publisher, shared_station: Station
) -> None:
    """An invalid job gets an error reply that is byte-identical to the stored error.

    The job's message is dead-lettered with the error code and the reason.
    """
    job = BAD_JOBS[kind]()
    job_id = uuid4().hex
    answer = await jobs.locate(job_id=job_id, **job)
    problem = Problem.model_validate_json(answer.body)
    assert answer.content_type == "application/problem+json"
    assert (problem.code, problem.job_id) == (kind, job_id)
    assert problem.title == ERROR_TABLE[ErrorCode(kind)].title
    assert shared_station.redis.get(f"heimdall:result:{job_id}") == answer.body
    if kind in NOT_DEAD:
        return
    await jobs.until(lambda: any(letter.headers["heimdall-job-id"] == job_id for letter in jobs.dead))
    letter = next(letter for letter in jobs.dead if letter.headers["heimdall-job-id"] == job_id)
    assert letter.headers["heimdall-code"] == kind
    assert letter.headers["heimdall-reason"] == problem.detail
    assert letter.body == job.get("body", tone())


async def test_every_error_code_is_covered_by_a_test() -> None:
    """Every row of the error table is tested here or in the acceptance tests."""
    elsewhere = {"job_id_conflict", "crashes_worker", "internal"}
    claims = {str(code) for code in ErrorCode if code.startswith("claim_")}  # See jobs/test_claims.py.
    assert {str(code) for code in ErrorCode} == set(BAD_JOBS) | elsewhere | claims


async def test_a_job_without_a_valid_id_is_answered_and_dead_lettered(jobs: Publisher) -> None:
    """A job without a valid `message_id` gets an error reply and is dead-lettered, but no outcome is stored."""
    answer = await jobs.locate(properties={"message_id": "no id"})
    assert (answer.code, answer.json["job_id"]) == ("malformed_envelope", None)
    await jobs.until(lambda: any(letter.correlation_id == answer.correlation_id for letter in jobs.dead))


async def test_receiver_mismatch_error_hints_at_swapped_coordinates(jobs: Publisher) -> None:
    """The error for a receiver far from the model's area suggests swapped coordinates."""
    assert "longitude comes first" in (await jobs.locate(**BAD_JOBS["receiver_mismatch"]())).json["detail"]


async def test_sample_rate_error_includes_the_expected_rate(jobs: Publisher) -> None:
    """The error gives the model's sample rate in a machine-readable field."""
    errors = (await jobs.locate(**BAD_JOBS["sample_rate_mismatch"]())).json["errors"]
    assert errors[0]["pointer"] == "global/core:sample_rate"
    assert errors[0]["expected"] == 48_000


async def test_the_same_id_with_another_body_is_a_conflict(jobs: Publisher, shared_station: Station) -> None:
    """A job that reuses an id with a different body gets `job_id_conflict` and is dead-lettered.

    The first job's stored result is kept.
    """
    job_id = uuid4().hex
    first = await jobs.locate(tone(1), job_id=job_id)
    second = await jobs.locate(tone(2), job_id=job_id)
    assert second.code == "job_id_conflict"
    assert shared_station.redis.get(f"heimdall:result:{job_id}") == first.body
    await jobs.until(lambda: any(letter.headers["heimdall-code"] == "job_id_conflict" for letter in jobs.dead))


async def test_repeated_job_id_in_a_batch_is_a_conflict_only_if_the_input_differs(jobs: Publisher) -> None:
    """An identical job gets the same outcome, while different input under the same id is a conflict."""
    job_id = uuid4().hex
    sent = [await jobs.publish(tone(seed), job_id=job_id) for seed in (1, 1, 2)]
    codes = [(await jobs.reply(correlation_id)).code for correlation_id in sent]
    assert codes == [None, None, "job_id_conflict"]


async def test_the_same_id_from_another_user_is_a_conflict(
    jobs: Publisher, shared_station: Station, broker: BrokerServer
) -> None:
    """Another user with the same id and body does not get the stored result."""
    vhost = urlsplit(shared_station.amqp_url).path
    user = f"eve-{uuid4().hex[:8]}"
    management(broker, "PUT", f"/users/{user}", {"password": "secret", "tags": ""})
    management(broker, "PUT", f"/permissions{vhost}/{user}", EVERYTHING)
    try:
        job_id = uuid4().hex
        first = await jobs.locate(tone(1), job_id=job_id, properties={"user_id": "guest"})
        assert first.code is None
        async with publisher(
            urlsplit(shared_station.amqp_url)
            ._replace(netloc=f"{user}:secret@" + urlsplit(shared_station.amqp_url).netloc.rsplit("@")[1])
            .geturl()
        ) as eve:
            for properties in ({"user_id": user}, {}):
                answer = await eve.locate(tone(1), job_id=job_id, properties=properties)
                assert answer.code == "job_id_conflict"
                assert answer.body != first.body
    finally:
        management(broker, "DELETE", f"/users/{user}")


@pytest.mark.parametrize(
    "reply_to", ["heimdall.inference", "heimdall.dead", "heimdall.reply.mallory.q", "heimdall.reply.guest.", "amq.gen-"]
)
async def test_forbidden_reply_address_is_rejected_before_inference(
    reply_to: str, jobs: Publisher, shared_station: Station
) -> None:
    """A job with a forbidden reply address is not computed, and nothing is published to that address."""
    job_id = uuid4().hex
    await jobs.publish(job_id=job_id, properties={"reply_to": reply_to, "user_id": "guest"})
    await jobs.until(lambda: any(letter.headers["heimdall-job-id"] == job_id for letter in jobs.dead))
    stored = json.loads(shared_station.redis.get(f"heimdall:result:{job_id}") or b"{}")
    assert stored["code"] == "malformed_envelope"
    assert "reply_to" in stored["detail"]
    assert await jobs.queue_counts() == 0


async def test_reply_goes_to_a_queue_named_after_the_publisher(jobs: Publisher) -> None:
    """A reply queue is allowed if its name contains the job's validated `user_id`."""
    queue = await jobs.channel.declare_queue("heimdall.reply.guest.mine", exclusive=True)
    await jobs.publish(job_id="mine", properties={"reply_to": queue.name, "user_id": "guest"})
    async with queue.iterator(timeout=30) as messages:
        message = await anext(messages)
    assert json.loads(message.body)["job_id"] == "mine"


async def test_undeliverable_reply_does_not_block_the_worker(jobs: Publisher, shared_station: Station) -> None:
    """If a job's reply queue no longer exists, the reply is counted as undeliverable.

    The result is still stored in Redis.
    """
    before = value(shared_station.workers[0], UNDELIVERABLE)
    gone = await jobs.channel.declare_queue(exclusive=True)
    await gone.delete(if_unused=False, if_empty=False)
    await jobs.publish(job_id="no-requester", properties={"reply_to": gone.name})
    after = await jobs.locate(tone(2))
    assert after.code is None
    assert b"position" in shared_station.redis.get("heimdall:result:no-requester")
    assert value(shared_station.workers[0], UNDELIVERABLE) == before + 1


async def test_direct_reply_is_not_counted_as_undeliverable(jobs: Publisher, shared_station: Station) -> None:
    """A direct reply is not counted as undeliverable.

    RabbitMQ returns a mandatory message sent via direct reply-to even when it has delivered the message.
    """
    before = value(shared_station.workers[0], UNDELIVERABLE)
    replies: asyncio.Queue[AbstractIncomingMessage] = asyncio.Queue()
    direct = await jobs.channel.get_queue("amq.rabbitmq.reply-to", ensure=False)
    await direct.consume(replies.put, no_ack=True)
    sent = await jobs.publish(properties={"reply_to": direct.name})
    async with asyncio.timeout(120):
        reply = await replies.get()
    assert (reply.correlation_id, b"position" in reply.body) == (sent, True)
    await jobs.locate(tone(2))  # What was to be counted of the first job is counted by now.
    assert value(shared_station.workers[0], UNDELIVERABLE) == before


async def test_dead_letter_keeps_only_known_job_headers(jobs: Publisher) -> None:
    """A dead letter keeps the headers needed for a replay, and omits CC, BCC and unknown headers."""
    job_id = uuid4().hex
    headers = {"CC": ["heimdall.inference"], "BCC": ["heimdall.inference"], "x-secret": "1", "session_id": "s"}
    await jobs.locate(tone(1)[:-1], job_id=job_id, headers=headers, sigmf=metadata(1))
    await jobs.until(lambda: any(letter.headers["heimdall-job-id"] == job_id for letter in jobs.dead))
    letter = next(letter for letter in jobs.dead if letter.headers["heimdall-job-id"] == job_id)
    assert letter.headers["session_id"] == "s"
    assert "sigmf" in letter.headers
    assert not {"CC", "BCC", "x-secret"} & letter.headers.keys()
