"""Find out whether the broker accepts messages of some size, without risking the channel that carries the others.

RabbitMQ does not announce its `max_message_size`. It closes a channel that exceeds it, and only then names the limit.
So before the first message of a new size, a probe of at least that size goes to no queue, on a channel of its own.
"""

import asyncio
import re
from typing import Final

from aio_pika.abc import AbstractConnection
from aiormq.exceptions import ChannelPreconditionFailed

from heimdall.infra.tasks import shield
from worker.amqp.topology import NO_QUEUE

USUAL_BYTES: Final = 32 * 1024
"""Size that is probed when a session opens. Ordinary replies and events are smaller, so they never wait for a probe."""
_HEADROOM: Final = 1.25
"""A probe is this much larger than its message. That keeps the probes few, and costs a thin link little more time."""
_LIMIT: Final = re.compile(r"is larger than (?:configured )?max size (\d+)")


class SizeLimit:
    """What is known of the largest message body that one broker node accepts.

    Attributes:
        accepted_bytes: the largest size that is known to be accepted.
    """

    def __init__(self, connection: AbstractConnection) -> None:
        self._connection = connection
        self._probing: asyncio.Task[None] | None = None
        self._is_exact = False
        self.accepted_bytes = 0

    async def exceeded_by(self, size_bytes: int) -> int | None:
        """Return the broker's limit if a body of this size exceeds it, and None otherwise.

        Raises:
            An error for which `heimdall.infra.rabbitmq.connect.is_lost` is true.
        """
        while size_bytes > self.accepted_bytes and not self._is_exact:
            if self._probing is None or self._probing.done():
                self._probing = asyncio.create_task(self._probe(round(_HEADROOM * size_bytes)))
            await shield(self._probing)  # A cancelled probe would wait for a blocked broker to close its channel.
        return self.accepted_bytes if size_bytes > self.accepted_bytes else None

    async def _probe(self, size_bytes: int) -> None:
        try:
            async with self._connection.channel() as channel:
                underlay = await channel.get_underlay_channel()
                await underlay.basic_publish(bytes(size_bytes), routing_key=NO_QUEUE)
        except ChannelPreconditionFailed as error:
            if (named := _LIMIT.search(str(error))) is None:
                raise
            self.accepted_bytes, self._is_exact = int(named[1]), True
        else:
            self.accepted_bytes = size_bytes
