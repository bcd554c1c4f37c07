"""Limit the wait for a publisher confirm by a lack of progress, and not by the time that has elapsed.

On a thin link, a job waits behind the client's earlier jobs, and its own upload can take minutes. A job makes progress
while the unsent data shrinks, and whenever the broker confirms an earlier job. Heartbeats are no progress: a node
also sends them while it is cut off from its cluster, or blocks its publishers.
"""

import asyncio
import itertools
import math
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Final

_CHECK_S: Final = 1.0
_CHECKS: Final = 4
"""A wait is checked every `_CHECK_S` seconds, and at least so many times before its limit."""
_SLOWEST_BYTES_PER_S: Final = 50_000
"""The rate of the thinnest link that is allowed for if an upload's progress is hidden. It is 0.4 Mbit/s."""
_TIMED_BYTES: Final = 200_000
"""The confirm of a job of this size shows the link's rate. A smaller one may pass a traffic shaper in one burst."""
_SLOWING: Final = 10
"""A link is allowed to become this many times slower than it has been."""
_IDLE_BYTES: Final = 2048
"""Up to so much unsent data may be only heartbeats and requests, so the jobs before it count as sent."""
_MOVING_S: Final = 5.0
"""A link that has made progress within so many seconds is slow, and not silent."""
_RECENT_S: Final = 1.0
"""Time constant of the link's measured rate. A link keeps up if it can clear its backlog within so many seconds."""

OnProgress = Callable[[float], None]
"""Receives the loop time of a job's last progress."""


@dataclass(slots=True)
class _Wait:
    """One job's wait.

    Attributes:
        unsent: the connection's unsent bytes at the last check. It is 0 once the job is known to be sent.
    """

    number: int
    size: int
    limit_s: float
    timeout: asyncio.Timeout
    on_progress: OnProgress | None
    began_at: float
    progress_at: float = -math.inf
    unsent: int | None = None
    timer: asyncio.TimerHandle | None = None


class Confirms:
    """Watches the unconfirmed jobs of one channel.

    Args:
        unsent_bytes: returns the number of bytes that were written to the connection, but have not reached its peer.
    """

    def __init__(self, unsent_bytes: Callable[[], int]) -> None:
        self._unsent_bytes = unsent_bytes
        self._loop = asyncio.get_running_loop()
        self._numbers = itertools.count()
        self._waits: dict[int, _Wait] = {}
        """The waits of the unconfirmed jobs by their numbers, oldest first."""
        self._last_confirm = (-1, -math.inf)
        """The number of the job that was confirmed last, and the time of that."""
        self._moved_at = -math.inf
        self._unconfirmed_bytes = 0
        self._confirmed_bytes = 0.0
        """The exponentially decaying sum of the confirmed jobs' sizes, as of the last confirm."""
        self._slowest_bytes_per_s: float = _SLOWEST_BYTES_PER_S

    @asynccontextmanager
    async def awaited(self, size: int, limit_s: float, on_progress: OnProgress | None = None) -> AsyncIterator[None]:
        """Watch a block that publishes a job of `size` bytes, and ends with its confirm.

        Raises:
            TimeoutError: the job has made no progress for `limit_s` seconds.
        """
        async with asyncio.timeout(None) as timeout:
            number = next(self._numbers)
            wait = _Wait(number, size, limit_s, timeout, on_progress, self._loop.time())
            self._waits[number] = wait
            self._unconfirmed_bytes += size
            self._check_later(wait, limit_s)
            try:
                yield
            finally:
                del self._waits[number]
                self._unconfirmed_bytes -= size
                if wait.timer is not None:
                    wait.timer.cancel()
                    wait.timer = None  # It refers to the wait, and so to the task and its job.
        self._confirmed_bytes = self._recently_confirmed_bytes() + size
        self._last_confirm = wait.number, self._loop.time()
        if size >= _TIMED_BYTES and (took_s := self._loop.time() - wait.began_at) > 0:
            self._slowest_bytes_per_s = max(self._slowest_bytes_per_s, size / took_s / _SLOWING)

    def slowest_upload_s(self, size: int) -> float:
        """Return how long the upload of a job of `size` bytes, or of the oldest job ahead of it, could take.

        A proxy can buffer megabytes, so that a job seems to be sent although it is still on its way. That looks just
        like a node that is cut off from its cluster, unless the link has already proved to be fast.
        """
        oldest = next(iter(self._waits.values()), None)
        return max(size, oldest.size if oldest else 0) / self._slowest_bytes_per_s

    def give_up(self) -> None:
        """Let all waits time out now."""
        for wait in self._waits.values():
            if wait.timer is not None and not wait.timeout.expired():
                wait.timer.cancel()
                wait.timeout.reschedule(self._loop.time())

    @property
    def keeps_up(self) -> bool:
        """Whether the broker has recently confirmed at least as many bytes as are now unconfirmed."""
        return self._unconfirmed_bytes <= self._recently_confirmed_bytes()

    @property
    def is_idle(self) -> bool:
        """Whether no job waits for its confirm."""
        return not self._waits

    def slow_link(self) -> str | None:
        """Describe the upload if it is still in progress. Return None if it has ended, or stands still."""
        unsent = self._unsent_bytes()
        if unsent <= _IDLE_BYTES or self._loop.time() > self._moved_at + _MOVING_S:
            return None
        return f"the link to the broker is slow, and at least {unsent / 1000:,.0f} kB are still waiting to be sent"

    def _recently_confirmed_bytes(self) -> float:
        _, confirmed_at = self._last_confirm
        return self._confirmed_bytes * math.exp((confirmed_at - self._loop.time()) / _RECENT_S)

    def _check_later(self, wait: _Wait, left_s: float) -> None:
        wait.timer = self._loop.call_later(min(_CHECK_S, wait.limit_s / _CHECKS, left_s), self._check, wait)

    def _check(self, wait: _Wait) -> None:
        now = self._loop.time()
        if wait.unsent != 0:
            unsent = self._unsent_bytes()
            if wait.unsent is not None and unsent < wait.unsent:
                wait.progress_at = self._moved_at = now
            wait.unsent = unsent if unsent > _IDLE_BYTES else 0
        number, confirmed_at = self._last_confirm
        if number < wait.number and confirmed_at > max(wait.began_at, wait.progress_at):
            wait.progress_at = confirmed_at
            self._moved_at = max(self._moved_at, confirmed_at)
        if wait.on_progress is not None and wait.progress_at > wait.began_at:
            wait.on_progress(wait.progress_at)
        left_s = max(wait.began_at, wait.progress_at) + wait.limit_s - now
        if left_s > 0:
            self._check_later(wait, left_s)
        else:
            wait.timeout.reschedule(now)
