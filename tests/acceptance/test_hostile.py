"""Messages, queues and keys that try to block a worker affect only their own job."""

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
    """Build nested arrays as a table value."""
    value = b""
    for _ in range(depth):
        value = b"A" + struct.pack(">I", len(value)) + value
    return value


def entry(key: bytes, value: bytes) -> bytes:
    """Encode an entry of a table."""
    return bytes([len(key)]) + key + value


HEADERS = {
    "nested 900 deep": entry(b"x", nested(900)),
    "a key that is no text": entry(b"\xff\xfe", b"t\x01"),
    "an instant of no calendar": entry(b"x", b"T" + struct.pack(">Q", FAR_FUTURE)),
    "a session that is no text": entry(b"session_id", b"S" + struct.pack(">I", 2) + b"\xff\xfe"),
}


async def neighbours(jobs: Publisher) -> list[str | None]:
    """Publish good jobs behind the hostile one, and return their codes."""
    sent = [await jobs.publish(tone(seed)) for seed in range(NEIGHBOURS)]
    return [(await jobs.reply(correlation_id)).code for correlation_id in sent]


@pytest.mark.parametrize("kind", HEADERS)
async def test_headers_that_cannot_be_decoded(
    kind: str, shared_station: Station, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The message is refused as malformed at its first delivery, and the connection stays open."""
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


async def test_a_time_stamp_of_no_calendar(shared_station: Station, monkeypatch: pytest.MonkeyPatch) -> None:
    """An invalid timestamp counts as missing, and the job is located."""
    [worker] = shared_station.workers
    monkeypatch.setitem(pamqp.encode.METHODS, "timestamp", lambda _: struct.pack(">Q", FAR_FUTURE))
    async with publisher(shared_station.amqp_url) as jobs:
        assert (await jobs.locate(tone(1), properties={"timestamp": 1.0})).code is None
        assert await neighbours(jobs) == [None] * NEIGHBOURS
    assert '"broker.lost"' not in worker.log_text()


@pytest.mark.parametrize("address", ["amq.rabbitmq.reply-to.eA==.x", direct_address("reply@1")])
async def test_a_direct_reply_to_nobody(address: str, shared_station: Station) -> None:
    """A made-up address, or one on a cluster node that is not running, closes no connection of the worker."""
    [worker] = shared_station.workers
    async with publisher(shared_station.amqp_url) as jobs:
        await jobs.publish(tone(99), properties={"reply_to": address})
        assert await neighbours(jobs) == [None] * NEIGHBOURS
    assert '"broker.lost"' not in worker.log_text()


async def test_a_reply_queue_that_is_full(shared_station: Station) -> None:
    """A reply refused by a full queue is counted as undeliverable; the job is done, and others are answered."""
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


async def test_a_subscriber_of_events_that_is_full(shared_station: Station) -> None:
    """An event refused by a subscriber's full queue delays nothing."""
    [worker] = shared_station.workers
    async with publisher(shared_station.amqp_url) as jobs:
        arguments = {"x-max-length": 1, "x-overflow": "reject-publish"}
        full = await jobs.channel.declare_queue(exclusive=True, arguments=arguments)
        await full.bind("heimdall.events", "#")
        assert await neighbours(jobs) == [None] * NEIGHBOURS
    assert '"broker.lost"' not in worker.log_text()


@pytest.mark.parametrize("kind", ["garbage", "list"])
async def test_something_else_under_a_jobs_key(kind: str, shared_station: Station) -> None:
    """A foreign value under a job's key is a conflict for this job, and is not overwritten."""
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


async def test_a_property_that_is_no_text(shared_station: Station, monkeypatch: pytest.MonkeyPatch) -> None:
    """A job id of arbitrary bytes is a malformed envelope, and the connection stays open."""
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


async def test_a_dead_letter_that_fits_no_frame(
    strict_amqp_url: str, redis_url: str, registry_file: Path, tmp_path: Path
) -> None:
    """With RabbitMQ's smallest frame, the dead letter omits some headers; other jobs are answered."""
    sigmf = json.dumps(metadata() | {"x": "y" * 7200})  # With the letter's own headers more than the frame.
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
