"""Publish on further channels what the publisher's own channel cannot get through. This is rare, so aiormq does it.

The worker never closes its connection over a rejected message. If it did, any client could halt the worker by letting
its own reply queue fill up.
"""

import asyncio
import time
from collections.abc import Sequence
from itertools import compress
from typing import Final
from uuid import uuid4

from aio_pika.abc import AbstractChannel as OpenChannel
from aiormq.abc import AbstractChannel
from aiormq.exceptions import DeliveryError
from pamqp.commands import Basic

from heimdall.infra.rabbitmq.watched import WatchedConnection
from heimdall.infra.tasks import shield
from worker.amqp.protocol.publishing import DELIVERY_MODE, WINDOW, Confirm, Publication, fitted, max_payload
from worker.amqp.topology import DEAD

PATIENCE_S: Final = 3.0
"""Number of seconds after connecting to the broker during which nacked messages are published again.

A nack in this period may mean that a quorum queue is still electing its leader. A later nack means that a queue is
full. That message is not retried, because one client's full queue must not delay other jobs or force a reconnect.
"""
_PAUSE_S: Final = 0.2
_MAX_SPARE_CHANNELS: Final = 32
"""Limit on the channels for overflow. A dead node's queue rejects its messages every 7 s: 850 a second pass."""


class Overflow:
    """Publishes on spare channels when too many messages to one destination are still unconfirmed.

    A subscriber's queue on a dead node stays bound until the node returns. Without this, the healthy subscribers would
    get only one window of events each time that the broker gives up on that queue.

    Args:
        connection: connection on which the channels are opened. They stay open as long as it does.
    """

    def __init__(self, connection: WatchedConnection) -> None:
        self._connection = connection
        self._unconfirmed: dict[OpenChannel, int] = {}
        self._room = asyncio.Semaphore(_MAX_SPARE_CHANNELS * WINDOW)
        self._opening = asyncio.Lock()

    async def publish(self, publication: Publication) -> Confirm:
        """Publish one message, and wait for its confirm.

        Raises:
            An error for which `heimdall.infra.rabbitmq.connect.is_lost` is true.
        """
        await self._room.acquire()
        try:
            channel = await self._with_room()
        except BaseException:
            self._room.release()
            raise
        self._unconfirmed[channel] += 1

        def on_confirm(_: object) -> None:
            self._unconfirmed[channel] -= 1
            self._room.release()

        # A message that is given up still takes its place in the window, until the broker confirms it.
        sending = asyncio.ensure_future(_accepts(await channel.get_underlay_channel(), publication))
        sending.add_done_callback(on_confirm)
        return Confirm.ACCEPTED if await shield(sending) else Confirm.REFUSED

    async def _with_room(self) -> OpenChannel:
        async with self._opening:
            channel = next((channel for channel, count in self._unconfirmed.items() if count < WINDOW), None)
            if channel is None:
                channel = await self._connection.channel(on_return_raises=True)
                self._unconfirmed[channel] = 0
            return channel


class NackRetry:
    """Retries nacked messages on a fresh channel.

    This works around a fault in RabbitMQ 3.10 clusters. If a channel first publishes to a quorum queue during a leader
    election, every message to that queue is nacked until the old leader is back. A fresh channel finds the new leader.

    Args:
        connection: connection on which the fresh channels are opened.
    """

    def __init__(self, connection: WatchedConnection) -> None:
        self._connection = connection
        self._until = time.monotonic() + PATIENCE_S
        self._has_succeeded = False
        """Whether republishing a nacked message on a new channel has ever succeeded on this connection."""

    async def publish(self, publications: Sequence[Publication], confirms: list[Confirm | None]) -> None:
        """Retry the nacked messages on fresh channels, and update `confirms` in place for each success.

        Raises:
            An error for which `heimdall.infra.rabbitmq.connect.is_lost` is true.
        """
        if Confirm.REFUSED not in confirms or not (time.monotonic() < self._until or self._has_succeeded):
            return
        while refused := _refused(publications, confirms):
            is_last = time.monotonic() >= self._until
            # An event is nacked if one queue refuses it. All other subscribers would get it at each attempt.
            if due := [index for index in refused if is_last or not publications[index].exchange]:
                accepted = await on_new_channel(self._connection, [publications[index] for index in due])
                for index in compress(due, accepted):
                    confirms[index], self._has_succeeded = Confirm.ACCEPTED, True
            if is_last or not _refused(publications, confirms):
                return
            await asyncio.sleep(_PAUSE_S)


def _refused(publications: Sequence[Publication], confirms: Sequence[Confirm | None]) -> list[int]:
    """Return the indices of the nacked messages, without dead letters, which `worker.amqp.dead_letters` retries."""
    return [
        index
        for index, publication in enumerate(publications)
        if confirms[index] is Confirm.REFUSED and publication.exchange != DEAD
    ]


async def on_new_channel(connection: WatchedConnection, publications: Sequence[Publication]) -> list[bool]:
    """Publish messages on a new channel, and return for each whether a queue has accepted it."""
    async with connection.channel(on_return_raises=True) as channel:
        underlay = await channel.get_underlay_channel()
        return [await _accepts(underlay, publication) for publication in publications]


async def _accepts(channel: AbstractChannel, publication: Publication) -> bool:
    message_id = uuid4().hex
    try:
        publication = fitted(publication, message_id, max_payload(channel))
    except ValueError:  # No frame of this broker can hold its properties.
        return False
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
