"""Check that a login may publish or consume, without publishing or consuming anything.

The broker checks permissions before arguments. An invalid argument, such as an expiration that is not a number, is
therefore refused with 406 if the login has the permission, and with 403 if it does not.
"""

import asyncio
from typing import Final, NamedTuple

import aiormq.abc
from aio_pika.abc import AbstractConnection
from aiormq.exceptions import ChannelPreconditionFailed
from pamqp.commands import Basic

_INVALID: Final = "none"


class Route(NamedTuple):
    """Exchange and routing key of a message."""

    exchange: str
    routing_key: str


async def prove_may_publish(connection: AbstractConnection, route: Route, timeout: float) -> None:
    """Check that a login may publish, on a channel of its own.

    Args:
        connection: connection of the login.
        route: exchange and routing key. Brokers before version 4 also check a permission for the key.
        timeout: seconds to wait for the broker.

    Raises:
        aiormq.exceptions.AMQPError: it may not publish, or the exchange does not exist.
        TimeoutError: the broker did not answer.
    """
    async with asyncio.timeout(timeout), connection.channel() as channel:
        underlay = await channel.get_underlay_channel()
        invalid = Basic.Properties(expiration=_INVALID)
        try:
            await underlay.basic_publish(
                b"", exchange=route.exchange, routing_key=route.routing_key, properties=invalid
            )
        except ChannelPreconditionFailed:
            return


async def prove_may_consume(connection: AbstractConnection, queue: str, timeout: float) -> None:
    """Check that a login may consume from a queue; see `prove_may_publish`."""
    async with asyncio.timeout(timeout), connection.channel() as channel:
        underlay = await channel.get_underlay_channel()
        try:
            await underlay.basic_consume(queue, _nothing, arguments={"x-priority": _INVALID})
        except ChannelPreconditionFailed:
            return


async def _nothing(_: aiormq.abc.DeliveredMessage) -> None:
    """Never called, because the consumer is refused."""
