"""Stop waiting for a broker that has blocked the connection, and name its resource alarm."""

import asyncio
from collections.abc import Coroutine
from typing import Any, Final

from aio_pika.abc import AbstractConnection

from heimdall.errors import BrokerUnreachable
from heimdall.infra.rabbitmq.watched import WatchedConnection
from heimdall.infra.tasks import cancel_all, first_of

ALARM_CURE: Final = "free memory or disk space on the broker; `rabbitmq-diagnostics alarms` shows which node is short"
_CANCEL_AGAIN_S: Final = 0.1
"""Cleaning up cannot succeed on a blocked connection, so it gets no time."""


class ResourceAlarm(BrokerUnreachable):
    """The broker is short of memory or disk space, and blocks every connection that publishes."""


class AlarmWatch:
    """Watches one connection. It is of no further use after an alarm."""

    def __init__(self, connection: AbstractConnection) -> None:
        watched = connection if isinstance(connection, WatchedConnection) else None
        self._alarm = watched.next_alarm() if watched else asyncio.get_running_loop().create_future()

    async def unless_blocked[Value](self, publishing: Coroutine[Any, Any, Value]) -> Value:
        """Await work that publishes.

        Raises:
            ResourceAlarm: the broker has blocked the connection.
        """
        work = asyncio.ensure_future(publishing)
        try:
            await asyncio.wait({work, self._alarm}, return_when=asyncio.FIRST_COMPLETED)
            if work.done():
                return work.result()
        finally:
            await cancel_all({work}, _CANCEL_AGAIN_S)
        raise ResourceAlarm(f"RabbitMQ has a resource alarm ({self._alarm.result()}), and blocks all publishers")


async def until_unblocked(connection: AbstractConnection) -> None:
    """Wait until the alarm that has blocked a connection is over, or the connection is lost."""
    if connection.transport is not None:
        library = connection.transport.connection
        await first_of(library.ready(), asyncio.wait([library.closing]))
