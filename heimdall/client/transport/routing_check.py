"""Warn if published jobs reach no job queue.

The broker confirms such a job like any other, because it keeps it in the queue `heimdall.unrouted`. The only sign is
that this queue grows, so its length is read before and after a client's first job. Some versions of RabbitMQ show the
length only to users with a permission on the queue; other users get no warning.
"""

import asyncio
import logging
import math
import time
from typing import Final

from heimdall.client.transport.channel import JobChannel
from heimdall.wire.job import UNROUTED

logger = logging.getLogger(__name__)

_STILL_S: Final = 1.0
"""How long the queue must keep its length. Slower publishers are unlikely to hit the moment of the first job."""


class RoutingCheck:
    """Checks once whether a client's routing key leads to a job queue. Any number of tasks may share it."""

    def __init__(self, routing_key: str) -> None:
        self._routing_key = routing_key
        self._published = self._confirmed = 0
        self._length_before: int | None = None
        self._suspect_since: int | None = None
        """The queue's length before a job that seemed to go there, until `is_proven_unserved` has looked again."""
        self._reading = asyncio.Lock()
        self.unserved_at = -math.inf
        """The monotonic time at which the checked job was found in no job queue. A worker may have started since."""

    async def before_publishing(self, link: JobChannel) -> None:
        """Call this before each job. Concurrent calls return in order, so their jobs keep their order."""
        async with self._reading:
            self._published += 1
            if self._published == 1:
                self._length_before = await link.queue_length(UNROUTED)

    async def after_confirm(self, link: JobChannel) -> None:
        """Call this after each confirmed job."""
        self._confirmed += 1
        before, self._length_before = self._length_before, None
        if before is None:
            return
        after = await link.queue_length(UNROUTED)
        if after is not None and 0 < after - before <= self._published:  # More would be another publisher's jobs.
            self.unserved_at, self._suspect_since = time.monotonic(), before
            logger.warning(
                "no worker seems to serve the routing key %r, so jobs go to the queue %s and get no outcome: set the "
                "routing key to the value of the workers' HEIMDALL_ROUTING_KEY",
                self._routing_key,
                UNROUTED,
            )

    @property
    def is_suspect(self) -> bool:
        """Whether the checked job seemed to reach no job queue, and that has not been examined yet."""
        return self._suspect_since is not None

    async def is_proven_unserved(self, link: JobChannel) -> bool:
        """Return whether the queue has grown by this client's jobs, and not by another publisher's.

        Call this once all jobs are confirmed. The queue must then hold them all, and stop growing.
        """
        before, self._suspect_since = self._suspect_since, None
        length = await link.queue_length(UNROUTED)
        if before is None or length is None or length - before < self._confirmed:
            return False
        await asyncio.sleep(_STILL_S)
        return await link.queue_length(UNROUTED) == length
