"""A worker in a virtual host where other programs declare the same exchanges, before or after it."""

import json

import aio_pika
import pytest
from aio_pika import ExchangeType
from aio_pika.exceptions import ChannelPreconditionFailed

from heimdall.wire.events import EXCHANGE
from tests.support.models import tone
from tests.support.station import Station, publisher


@pytest.mark.parametrize(
    ("kind", "declared"),
    [(ExchangeType.TOPIC, {"durable": False}), (ExchangeType.FANOUT, {"durable": True})],
    ids=["not durable", "of another type"],
)
async def test_an_exchange_declared_otherwise_is_used(own_station: Station, kind: ExchangeType, declared: dict) -> None:
    """Events use the existing exchange, and the log says how it differs."""
    async with await aio_pika.connect(own_station.amqp_url) as connection:
        channel = await connection.channel()
        await channel.declare_exchange(EXCHANGE, kind, **declared)
    worker = own_station.worker()
    async with publisher(own_station.amqp_url) as jobs:
        await jobs.locate(tone(1))
        await jobs.until(lambda: bool(jobs.events))
    (line,) = [json.loads(one) for one in worker.log_text().splitlines() if "topology.differs" in one]
    assert line["what"] == f"exchange {EXCHANGE}"
    assert "inequivalent arg" in line["error"]


async def test_another_program_may_declare_the_events_later(own_station: Station) -> None:
    """With the right setting, the worker declares them as not durable, as that program will."""
    own_station.worker(HEIMDALL_EVENTS_DURABLE="false")
    async with await aio_pika.connect(own_station.amqp_url) as connection:
        channel = await connection.channel()
        await channel.declare_exchange(EXCHANGE, ExchangeType.TOPIC, durable=False)
        with pytest.raises(ChannelPreconditionFailed):
            await channel.declare_exchange(EXCHANGE, ExchangeType.TOPIC, durable=True)
