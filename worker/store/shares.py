"""Per-publisher quotas that stop publishers from filling Redis, by shortening the TTL of their outcomes.

A publisher may exceed its quota while Redis has room. A row of this table applies only when both the publisher's usage
and Redis's memory use have reached it:

| publisher's usage | Redis memory in use | effect on outcomes |
|---|---|---|
| up to 1 quota | up to 50 % | full TTL |
| 1 to 1.5 | 50 to 60 % | TTL falls to a few seconds |
| 1.5 to 2 | 60 to 70 % | TTL of a few seconds |
| above 2 | above 70 % | large results are rejected, and all results from 80 % |

Only an outcome that is also sent as a reply gets a shorter TTL. Any other is all that its publisher learns of the job,
so it keeps the full TTL until that publisher's results are rejected.

Over-quota outcomes stored while Redis is 60 to 70 % full expire within seconds. That frees memory, so a rejected job
can soon be retried. Several publishers together could still fill Redis within their quotas. Quotas therefore shrink:
those of the largest publishers from 70 %, and the others from 80 %, which one publisher cannot exceed on its own.

A publisher's usage (its "level") is a counter in Redis that all workers share. Each stored outcome adds its size and
that of its index entries, and the counter decays exponentially with the full TTL as its time constant. At a steady
rate, it equals the memory that the outcomes occupy.

Redis frees expired keys lazily, which can take minutes, but reading an expired key frees it at once. Outcomes with the
minimum TTL are therefore read once after they expire, and subtracted from the publisher's usage.
"""

import asyncio
import math
import time
from collections import defaultdict, deque
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

import structlog

from heimdall.infra.redis.client import FAILURES
from heimdall.wire.result import RESULT_KEY_PREFIX
from worker.store.connection import StoreConnection
from worker.store.lifetimes import LifetimeReport

log = structlog.get_logger(__name__)

KEY_PREFIX: Final = "heimdall:publisher:"
SHORTEST_LIFE_S: Final = 10
"""Minimum TTL of a job's result or error in Redis, in seconds.

The entry must still exist if the broker redelivers the job after a lost connection.
"""
SMALL_BYTES: Final = 16_384
"""Maximum size of a "small" result, such as a single fix. As Redis fills up, small results are rejected last."""
OVERHEAD_BYTES: Final = 300
"""Memory that Redis needs for a key and its entry, without the value."""
FULL_LIFE_USAGE: Final = 0.5
"""Fraction of Redis's `maxmemory` in use up to which all job results and errors get the full TTL."""
_BORROWING: Final = (FULL_LIFE_USAGE, 0.6)
"""Range of Redis memory use in which publishers that exceed their quota get shorter TTLs.

Both ends are fractions of `maxmemory`. The TTL of such a publisher's results falls from its full value at the lower end
to the minimum at the upper end. Memory above this range is reserved for publishers within their quota.
"""
_REFUSES_LARGE: Final = 0.7
_REFUSES_SMALL: Final = 0.8
"""Fractions of Redis's `maxmemory` above which results are rejected if their publisher is over its quota.

The lower threshold applies to large results, and the higher one to small results. The remaining memory is needed for
other publishers, and for the errors of failed jobs, which are always stored.
"""
_ONLY_TRACE_USAGE: Final = 0.9
"""Fraction of `maxmemory` up to which an outcome without a reply keeps the full TTL.

Results are rejected well below it. Errors are always stored, so beyond it they must not stay either.
"""
_DEAD_LETTERED_USAGE: Final = 0.82
"""The same for an error without a reply whose job is kept as a dead letter.

It lies just above `_REFUSES_SMALL`, so that a publisher finds the first rejections, but a flood of them hardly shrinks
the quotas of others.
"""
_SHORTENING: Final = (1.0, 1.5)
"""Range of a publisher's Redis memory use, in multiples of its quota, in which its results get shorter TTLs.

The TTL falls from its full value at the lower end of the range to the minimum at the upper end.
"""
_FULL: Final = 2.0
"""Multiple of its Redis storage quota above which a publisher may have its results rejected."""
_SHRINKING_LARGEST: Final = (_REFUSES_LARGE, _REFUSES_SMALL)
_SHRINKING_MODEST: Final = (_REFUSES_SMALL, 0.9)
"""Ranges of Redis memory use, as fractions of `maxmemory`, over which quotas shrink.

A modest publisher's quota starts to shrink only when all results of the largest publishers are being rejected.
"""
_MODEST: Final = 0.5
"""A publisher is modest if its usage is below this fraction of the largest publisher's.

The fraction is well below 1, so that publishers of similar size are restricted together.
"""
_SMALLEST: Final = 0.05
"""Quotas never shrink below this fraction of their normal size, which protects low-volume publishers."""
_CHECK_AFTER: Final = 0.01
"""Fraction of `maxmemory` that a worker may write before it queries Redis's memory use again."""
_MARGIN_S: Final = 1.0
"""Seconds to wait after a stored result or error expires before reading its key to free the memory.

Redis deletes expired keys lazily, but deletes an expired key at once when it is read.
"""
_CLOSE_S: Final = 1.0
"""Timeout for updating the quota counters at shutdown, so that an unresponsive Redis does not delay the exit."""
_MAX_PUBLISHERS: Final = 10_000
# ARGV: bytes, lifetime, now. If a worker's clock is up to a minute behind, nothing decays. A later time is from a clock
# that was ahead: without the correction, nothing would decay until then.
_FILL: Final = """
local level, at = string.match(redis.call('GET', KEYS[1]) or '0:0', '^(.-):(.-)$')
local life, now = tonumber(ARGV[2]), tonumber(ARGV[3])
if tonumber(at) > now + 60 then at = now end
now = math.max(tonumber(at), now)
level = math.max(0, tonumber(level) * math.exp((tonumber(at) - now) / life) + tonumber(ARGV[1]))
redis.call('SET', KEYS[1], string.format('%.0f:%.3f', level, now), 'EX', 2 * life)
return string.format('%.0f', level)
"""


class Stored(NamedTuple):
    """A job's result or error that was stored in Redis, with its TTL in seconds.

    Attributes:
        size: its bytes, and those of its entries in the index of recent results.
    """

    job_id: str
    publisher: str | None
    size: int
    life_s: int


class _Level(NamedTuple):
    """A publisher's usage in bytes, and the monotonic time at which it was recorded."""

    filled: float
    at: float


class Shares:
    """Enforces per-publisher storage quotas in Redis. It does nothing unless `maxmemory` is set and readable.

    Args:
        share: a publisher's quota, as a fraction of `maxmemory`.
        life_s: full lifetime of an outcome, seconds.
    """

    def __init__(self, connection: StoreConnection, share: float, life_s: int) -> None:
        self._connection = connection
        self._share = share
        self._life_s = life_s
        self.lifetimes = LifetimeReport(life_s)
        self._levels: dict[str, _Level] = {}
        self._largest = ""
        """The publisher with the highest usage, among those that this worker has served."""
        self._brief: deque[tuple[float, Stored]] = deque()
        """Outcomes stored with the minimum TTL, each with the time by which it will have expired."""
        self._admitted_bytes = 0
        """Total size of the results that passed the quota check but are not stored yet."""
        self._unchecked_bytes = 0
        """Total size of the outcomes stored since Redis's memory use was last queried."""
        self._warned = False

    def life_s(self, publisher: str | None, *, has_reply: bool = True, has_dead_letter: bool = False) -> int:
        """Return the TTL in seconds with which to store this publisher's next job result or error."""
        usage, without_reply = self._usage(), _DEAD_LETTERED_USAGE if has_dead_letter else _ONLY_TRACE_USAGE
        if usage <= (FULL_LIFE_USAGE if has_reply else without_reply):
            return self._life_s
        level = self._quotas_used(publisher or "", usage, time.monotonic())
        shortest = min(SHORTEST_LIFE_S, self._life_s)
        by_quota = shortest + _remaining(level, *_SHORTENING) * (self._life_s - shortest)
        # Geometric, so that most of the last borrowed memory is free again within minutes.
        borrowed = shortest * math.pow(self._life_s / shortest, _remaining(usage, *_BORROWING))
        return round(max(by_quota, borrowed))

    def admits(self, publisher: str | None, size: int, index_bytes: int = 0) -> bool:
        """Return whether the publisher's Redis quota allows storing a result of this size, and listing it.

        An accepted result counts at once towards this worker's estimate of the memory in use. The method `fill` later
        refreshes the estimate from Redis.
        """
        if not self._connection.max_memory:
            return True
        name, now, usage = publisher or "", time.monotonic(), self._usage()
        is_crowded = usage > (_REFUSES_LARGE if size > SMALL_BYTES else _REFUSES_SMALL)
        if is_crowded and self._quotas_used(name, usage, now) > _FULL:
            return False
        self._record(name, self._filled(name, now) + size + index_bytes + OVERHEAD_BYTES, now)
        self._admitted_bytes += size + index_bytes
        return True

    async def fill(self, stored: Sequence[Stored]) -> None:
        """Charge newly stored results and errors to their publishers' quotas.

        A Redis failure is logged once and otherwise ignored.
        """
        if not self._connection.max_memory:
            return
        if len(self._levels) > _MAX_PUBLISHERS:
            self._levels.clear()
        now = time.monotonic()
        for outcome in stored:
            if outcome.life_s < self._life_s:
                self.lifetimes.shortened(outcome.publisher, outcome.life_s, self._connection.usage)
            if outcome.life_s <= SHORTEST_LIFE_S:
                self._brief.append((now + outcome.life_s + _MARGIN_S, outcome))
        size = sum(outcome.size for outcome in stored)
        self._admitted_bytes = max(0, self._admitted_bytes - size)
        self._unchecked_bytes += size
        await self._count(stored, 1)
        if self._unchecked_bytes > _CHECK_AFTER * self._connection.max_memory:
            await self._check_memory()

    async def maintain(self) -> int:
        """Free expired outcomes, and return Redis's memory use in bytes (0 if unknown). Call this every few seconds."""
        self.lifetimes.forget_old()
        if self._connection.up:
            self._admitted_bytes = 0  # Some results are never stored, as when another worker was first.
        return await self._check_memory()

    async def close(self) -> None:
        """At shutdown, refund the publishers' quota for the results and errors stored with the minimum TTL.

        A worker normally refunds these short-lived entries when they expire. No other worker tracks them, so this
        worker must do it before it exits.
        """
        if self._connection.up:
            with suppress(TimeoutError):
                async with asyncio.timeout(_CLOSE_S):
                    await self._count([outcome for _, outcome in self._brief], -1)

    async def _check_memory(self) -> int:
        await self._free_expired()
        checked_bytes = self._unchecked_bytes
        used_bytes = await self._connection.memory_bytes()
        self._unchecked_bytes = max(0, self._unchecked_bytes - checked_bytes)
        return used_bytes

    async def _free_expired(self) -> None:
        """Make Redis delete the expired entries that had the minimum TTL, and refund their publishers' quota."""
        now, due = time.monotonic(), []
        while self._connection.up and self._brief and self._brief[0][0] <= now:
            due.append(self._brief.popleft()[1])
        if not due:
            return
        keys = [RESULT_KEY_PREFIX + outcome.job_id for outcome in due]
        await self._connection.attempt(partial(self._connection.commands.get_all, keys))
        await self._count(due, -1)

    def _usage(self) -> float:
        """Estimate the fraction of `maxmemory` in use, including recent local writes. Return 0 without a limit."""
        limit = self._connection.max_memory
        return (self._connection.used_memory + self._unchecked_bytes + self._admitted_bytes) / limit if limit else 0.0

    def _quotas_used(self, name: str, usage: float, now: float) -> float:
        """Return a publisher's usage as a multiple of its quota, given the fraction of `maxmemory` in use."""
        filled = self._filled(name, now)
        is_modest = filled < _MODEST * self._filled(self._largest, now)
        shrinking = _SHRINKING_MODEST if is_modest else _SHRINKING_LARGEST
        quota_bytes = self._share * self._connection.max_memory * max(_SMALLEST, _remaining(usage, *shrinking))
        return filled / quota_bytes

    def _record(self, name: str, filled: float, now: float) -> None:
        self._levels[name] = _Level(filled, now)
        if name != self._largest and filled > self._filled(self._largest, now):
            self._largest = name

    def _filled(self, name: str, now: float) -> float:
        """Estimate how many bytes a publisher's results and errors occupy in Redis at the time `now`.

        The last recorded value is decayed exponentially, to account for entries that have expired since.
        """
        known = self._levels.get(name)
        return 0.0 if known is None else known.filled * math.exp((known.at - now) / self._life_s)

    async def _count(self, outcomes: Iterable[Stored], sign: int) -> None:
        """Add the sizes of stored entries to their publishers' quota counters, or subtract them if `sign` is -1."""
        changes: defaultdict[str, int] = defaultdict(int)
        for outcome in outcomes:
            changes[outcome.publisher or ""] += sign * (outcome.size + OVERHEAD_BYTES)
        for name, change in changes.items():
            arguments = [change, self._life_s, time.time()]
            try:
                filled = float(await self._connection.commands.run_script(_FILL, [KEY_PREFIX + name], arguments))
            except FAILURES as error:
                if not self._warned:
                    log.warning("store.uncounted", error=str(error))
                self._warned = True
                return
            self._record(name, filled, time.monotonic())


def _remaining(value: float, start: float, end: float) -> float:
    """Evaluate a ramp function that falls linearly from 1 at `start` to 0 at `end`, and is constant outside."""
    return min(1.0, max(0.0, (end - value) / (end - start)))
