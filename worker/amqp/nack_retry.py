"""Publish on another channel what the broker refuses on the session's own.

In a cluster of RabbitMQ 3.10, a channel that first publishes to a quorum queue while the queue elects a leader refuses
every message for it until the old leader is back. Another channel finds the new leader.
"""

import asyncio
import time
from collections.abc import Sequence
from typing import Final
from uuid import uuid4

from aiormq.abc import AbstractChannel
from aiormq.exceptions import DeliveryError
from pamqp.commands import Basic

from worker.amqp.publishing import DELIVERY_MODE, Confirm, Publication, fitted, max_payload
from worker.amqp.stream import StreamConnection

PATIENCE_S: Final = 3.0
"""Time from the start of a session in which refused messages are tried again: an election may still be going on.

Later, a refusal means that a queue is full. Its owner must not be able to delay others' jobs, or to end the session.
"""
_PAUSE_S: Final = 0.2


class SecondTry:
    """Publishes refused messages again.

    Args:
        connection: opens the other channels.
    """

    def __init__(self, connection: StreamConnection) -> None:
        self._connection = connection
        self._until = time.monotonic() + PATIENCE_S
        self._helps = False
        """Whether another channel has accepted what the session's own refuses."""

    async def publish(self, publications: Sequence[Publication], confirms: list[Confirm]) -> None:
        """Publish refused messages on other channels, and correct their confirms if a queue accepts them.

        Raises:
            One of `worker.amqp.connect.LOST`.
        """
        pause_s = 0.0
        while Confirm.REFUSED in confirms and (time.monotonic() < self._until or (self._helps and not pause_s)):
            await asyncio.sleep(pause_s)
            async with self._connection.channel(on_return_raises=True) as channel:
                underlay = await channel.get_underlay_channel()
                for index, publication in enumerate(publications):
                    if confirms[index] is Confirm.REFUSED and await _accepts(underlay, publication):
                        confirms[index], self._helps = Confirm.ACCEPTED, True
            pause_s = _PAUSE_S


async def _accepts(channel: AbstractChannel, publication: Publication) -> bool:
    message_id = uuid4().hex
    publication = fitted(publication, message_id, max_payload(channel))
    properties = Basic.Properties(
        message_id=message_id,
        content_type=publication.content_type,
        content_encoding=publication.content_encoding,
        correlation_id=publication.correlation_id,
        delivery_mode=DELIVERY_MODE[publication.persistent],
        headers=dict(publication.headers) or None,
    )
    try:
        await channel.basic_publish(
            publication.body,
            exchange=publication.exchange,
            routing_key=publication.routing_key,
            properties=properties,
            mandatory=publication.mandatory,
        )
    except DeliveryError:  # Refused as well, or returned, because the queue is gone.
        return False
    return True
