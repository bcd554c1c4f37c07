"""Measure how long jobs take from the broker to their acknowledgement, using no clock but the worker's own."""

import asyncio
import math
from collections import deque
from collections.abc import Iterable
from statistics import median
from typing import Final, NamedTuple

from aio_pika.abc import AbstractChannel

from heimdall.amqp.connect import is_lost

_REMEMBERED: Final = 256
"""Number of jobs behind one measurement. Of a faster stream, the latest are used."""


class Delay(NamedTuple):
    """The median time that recent jobs took, and the part of it that they spent on the link from the broker."""

    total_s: float
    link_s: float


class DelayMeter:
    """Collects the times of one session's jobs. All times are seconds on one monotonic clock."""

    def __init__(self) -> None:
        self._began_at: dict[int, float] = {}
        self._finished_s: deque[float] = deque(maxlen=_REMEMBERED)
        self._transfers_s: deque[float] = deque(maxlen=_REMEMBERED)
        self._transfer_s = 0.0
        self._read_at = self._read_before = -math.inf

    def arrived(self, tag: int, began_at: float, now: float) -> None:
        """Record a job whose first byte arrived at `began_at`, and its last one now."""
        self._began_at[tag] = began_at
        self._transfers_s.append(now - began_at)

    def left(self, tags: Iterable[int], now: float) -> None:
        """Record that jobs were acknowledged."""
        self._finished_s.extend([now - self._began_at.pop(tag) for tag in tags if tag in self._began_at])

    def forget(self, tags: Iterable[int]) -> None:
        """Leave out jobs that were returned to the queue."""
        for tag in tags:
            self._began_at.pop(tag, None)

    def read(self, now: float, queued_s: float) -> Delay | None:
        """Return the delay of the jobs since the last call, or None if nothing new is known.

        Jobs that were already held at the last call count with their age. Otherwise, the slower a worker is, the later
        that would show.

        Args:
            queued_s: how long data waits on the link before it begins to arrive.
        """
        overdue = [began_at for began_at in self._began_at.values() if began_at <= self._read_at]
        is_new = bool(self._finished_s) or any(began_at > self._read_before for began_at in overdue)
        times_s = [*self._finished_s, *(now - began_at for began_at in overdue)]
        if self._transfers_s:
            self._transfer_s = median(self._transfers_s)
        self._finished_s.clear()
        self._transfers_s.clear()
        self._read_before, self._read_at = self._read_at, now
        return Delay(queued_s + median(times_s), queued_s + self._transfer_s) if is_new else None


class LinkProbe:
    """Times a request on the consumer's connection. Its answer must wait behind the jobs that are in the socket.

    Args:
        channel: a channel without other use, so that an unanswered request holds up nothing.
    """

    def __init__(self, channel: AbstractChannel) -> None:
        self._channel = channel
        self._asking: asyncio.Task[None] | None = None
        self._asked_at = self._round_trip_s = 0.0

    def round_trip_s(self) -> float:
        """Return the last round trip, or how long the current one has lasted if that is longer. Begin the next one."""
        now = asyncio.get_running_loop().time()
        if self._asking is not None and not self._asking.done():
            return max(self._round_trip_s, now - self._asked_at)
        self._asking, self._asked_at = asyncio.create_task(self._ask()), now
        return self._round_trip_s

    async def _ask(self) -> None:
        """Make one request. It ends with the connection at the latest, whose loss the session reports."""
        try:
            await self._channel.set_qos(prefetch_count=1)
        except Exception as error:
            if not is_lost(error):
                raise
        self._round_trip_s = asyncio.get_running_loop().time() - self._asked_at
