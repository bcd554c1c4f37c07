"""Tests that hostile messages, full queues and corrupt Redis keys affect only the job concerned."""

import json
import struct
from pathlib import Path
from typing import Any
from uuid import uuid4

import aio_pika
import pamqp.encode
import pytest

from tests.support.addresses import direct_address
from tests.support.metrics import value
from tests.support.models import metadata, tone
from tests.support.station import PATIENCE_S, Publisher, Station, publisher, station
from tests.support.waiting import until
from tests.support.worlds import copied_registry

NEIGHBOURS = 5
FAR_FUTURE = 2**63 - 1


def nested(depth: int) -> bytes:
    """Encode nested arrays as an AMQP field value."""
    value = b""
    for _ in range(depth):
        value = b"A" + struct.pack(">I", len(value)) + value
    return value


def entry(key: bytes, value: bytes) -> bytes:
    """Encode one entry of an AMQP field table."""
    return bytes([len(key)]) + key + value


HEADERS = {
    "nested 900 deep": entry(b"x", nested(900)),
    "a key that is no text": entry(b"\xff\xfe", b"t\x01"),
    "an instant of no calendar": entry(b"x", b"T" + struct.pack(">Q", FAR_FUTURE)),
    "a session that is no text": entry(b"session_id", b"S" + struct.pack(">I", 2) + b"\xff\xfe"),
}


async def neighbours(jobs: Publisher) -> list[str | None]:
    """Publish valid jobs to check that the worker still answers, and return their error codes (None for success)."""
    sent = [await jobs.publish(tone(seed)) for seed in range(NEIGHBOURS)]
    return [(await jobs.reply(correlation_id)).code for correlation_id in sent]


@pytest.mark.parametrize("kind", HEADERS)
async def test_undecodable_headers_are_rejected_as_malformed(
    kind: str, shared_station: Station, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A message with undecodable headers is rejected on first delivery, and the connection stays open."""
    [worker] = shared_station.workers
    raw, encode = HEADERS[kind], pamqp.encode.field_table

    def table(value: dict[str, Any] | None) -> bytes:
        return struct.pack(">I", len(raw)) + raw if value and "RAW" in value else encode(value)

    monkeypatch.setitem(pamqp.encode.METHODS, "table", table)
    async with publisher(shared_station.amqp_url) as jobs:
        job_id = uuid4().hex
        hostile = await jobs.publish(headers={"RAW": True, "sigmf": ""}, job_id=job_id)
        assert await neighbours(jobs) == [None] * NEIGHBOURS
        assert (await jobs.reply(hostile)).code == "malformed_envelope"
        await jobs.until(lambda: any(letter.headers.get("heimdall-job-id") == job_id for letter in jobs.dead))
    assert '"broker.lost"' not in worker.log_text()


async def test_out_of_range_timestamp_is_ignored(shared_station: Station, monkeypatch: pytest.MonkeyPatch) -> None:
    """An invalid timestamp is treated as missing, and the job succeeds."""
    [worker] = shared_station.workers
    monkeypatch.setitem(pamqp.encode.METHODS, "timestamp", lambda _: struct.pack(">Q", FAR_FUTURE))
    async with publisher(shared_station.amqp_url) as jobs:
        assert (await jobs.locate(tone(1), properties={"timestamp": 1.0})).code is None
        assert await neighbours(jobs) == [None] * NEIGHBOURS
    assert '"broker.lost"' not in worker.log_text()


@pytest.mark.parametrize("address", ["amq.rabbitmq.reply-to.eA==.x", direct_address("reply@1")])
async def test_invalid_direct_reply_address_does_not_disconnect_the_worker(
    address: str, shared_station: Station
) -> None:
    """The worker stays connected if a reply address is made up or belongs to a stopped cluster node."""
    [worker] = shared_station.workers
    async with publisher(shared_station.amqp_url) as jobs:
        await jobs.publish(tone(99), properties={"reply_to": address})
        assert await neighbours(jobs) == [None] * NEIGHBOURS
    assert '"broker.lost"' not in worker.log_text()


async def test_reply_to_a_full_queue_is_counted_as_undeliverable(shared_station: Station) -> None:
    """A reply that a full queue rejects counts as undeliverable.

    The job's result is still stored, and other jobs are not affected.
    """
    [worker] = shared_station.workers
    async with publisher(shared_station.amqp_url) as jobs:
        arguments = {"x-max-length": 1, "x-overflow": "reject-publish"}
        full = await jobs.channel.declare_queue(exclusive=True, arguments=arguments)
        before = value(worker, "heimdall_undeliverable_replies_total")
        for seed in range(4):
            await jobs.publish(tone(seed), job_id=f"full-{seed}", properties={"reply_to": full.name})
        assert await neighbours(jobs) == [None] * NEIGHBOURS
        await until(
            lambda: value(worker, "heimdall_undeliverable_replies_total") >= before + 3, timeout=PATIENCE_S
        )  # The queue has room for one.
    assert all(shared_station.redis.exists(f"heimdall:result:full-{seed}") for seed in range(4))
    assert '"broker.lost"' not in worker.log_text()


async def test_full_event_subscriber_queue_does_not_block_jobs(shared_station: Station) -> None:
    """Jobs are still answered when a subscriber's full queue rejects their events."""
    [worker] = shared_station.workers
    async with publisher(shared_station.amqp_url) as jobs:
        arguments = {"x-max-length": 1, "x-overflow": "reject-publish"}
        full = await jobs.channel.declare_queue(exclusive=True, arguments=arguments)
        await full.bind("heimdall.events", "#")
        assert await neighbours(jobs) == [None] * NEIGHBOURS
    assert '"broker.lost"' not in worker.log_text()


@pytest.mark.parametrize("kind", ["garbage", "list"])
async def test_job_gets_a_conflict_if_its_redis_key_holds_unrelated_data(kind: str, shared_station: Station) -> None:
    """If a job's Redis key holds unrelated data, the job gets a conflict error and the data is kept."""
    [worker] = shared_station.workers
    key = f"heimdall:result:{kind}"
    if kind == "garbage":
        shared_station.redis.set(key, b"garbage")
    else:
        shared_station.redis.lpush(key, b"x")
    async with publisher(shared_station.amqp_url) as jobs:
        odd = await jobs.publish(tone(1), job_id=kind)
        assert await neighbours(jobs) == [None] * NEIGHBOURS
        assert (await jobs.reply(odd)).code == "job_id_conflict"
    assert shared_station.redis.exists(key)
    assert '"store.down"' not in worker.log_text()


async def test_non_utf8_property_is_rejected_as_malformed(
    shared_station: Station, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A message property that is not UTF-8 gives `malformed_envelope`, and the connection stays open."""
    [worker] = shared_station.workers
    encode = pamqp.encode.short_string

    def short_string(value: str) -> bytes:
        return b"\x03\xff\xfe\xfd" if value == "RAW" else encode(value)

    monkeypatch.setitem(pamqp.encode.METHODS, "shortstr", short_string)
    async with publisher(shared_station.amqp_url) as jobs:
        exchange = await jobs.channel.get_exchange("heimdall.iq", ensure=False)
        message = aio_pika.Message(
            tone(1),
            message_id="job",
            correlation_id="hostile",
            reply_to=jobs.reply_queue,
            content_type="RAW",
        )
        await exchange.publish(message, "localize", mandatory=True, timeout=PATIENCE_S)
        assert await neighbours(jobs) == [None] * NEIGHBOURS
        assert (await jobs.reply("hostile")).code == "malformed_envelope"
    assert '"broker.lost"' not in worker.log_text()


async def test_dead_letter_drops_headers_to_fit_the_frame_size(
    strict_amqp_url: str, redis_url: str, registry_file: Path, tmp_path: Path
) -> None:
    """At RabbitMQ's minimum frame size, a dead letter omits some headers, and other jobs are still answered."""
    sigmf = json.dumps(metadata() | {"x": "y" * 7200})  # Exceeds a frame once dead-letter headers are added.
    with station(strict_amqp_url, redis_url, copied_registry(registry_file, tmp_path)) as world:
        worker = world.worker()
        async with publisher(strict_amqp_url) as jobs:
            bad = await jobs.publish(tone(1)[:-3], job_id="large", headers={"sigmf": sigmf})
            assert await neighbours(jobs) == [None] * NEIGHBOURS
            assert (await jobs.reply(bad)).code == "malformed_iq"
            await jobs.until(lambda: bool(jobs.dead))
            letter = jobs.dead[0].headers
        assert (letter["heimdall-job-id"], letter["heimdall-code"]) == ("large", "malformed_iq")
        assert letter["sigmf"] == sigmf
        assert "heimdall-versions" not in letter
        assert '"publication.headers_shed"' in worker.log_text()
        assert '"broker.lost"' not in worker.log_text()
