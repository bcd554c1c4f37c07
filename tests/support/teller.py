"""A fake worker that only publishes result events."""

from collections.abc import AsyncIterator
from typing import Any

import aio_pika
import orjson
import pytest

from heimdall.wire.events import COMPLETE, EXCHANGE, FAILED
from heimdall.wire.problems import ErrorCode
from tests.support.fake_worker import problem, result

NOW = "2026-01-01T00:00:00Z"


class Teller:
    """Publishes events as workers do."""

    def __init__(self, exchange: aio_pika.abc.AbstractExchange) -> None:
        self._exchange = exchange

    async def tell(self, key: str, data: Any) -> None:
        """Publish an event with the routing key `key`."""
        body = {"event": key, "timestamp": NOW, "data": data}
        await self._exchange.publish(aio_pika.Message(orjson.dumps(body)), key)

    async def locate(self, job_id: str, times: int = 1, **changes: Any) -> None:
        """Publish a `localization.complete` event, repeated `times` times."""
        for _ in range(times):
            await self.tell(COMPLETE, result(job_id, **changes).model_dump(mode="json"))

    async def fail(self, job_id: str, **changes: Any) -> None:
        """Publish a `localization.failed` event."""
        await self.tell(FAILED, problem(job_id, ErrorCode.NON_FINITE_IQ).model_dump(mode="json") | changes)


@pytest.fixture
async def teller(amqp_url: str) -> AsyncIterator[Teller]:
    """Declare the events exchange and yield a publisher for it."""
    async with await aio_pika.connect(amqp_url) as connection:
        channel = await connection.channel()
        yield Teller(await channel.declare_exchange(EXCHANGE, "topic", durable=True))
