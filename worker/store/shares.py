"""Limit the share of Redis that each publisher's outcomes may fill, by shortening their lifetime.

Each publisher has a leaky bucket in Redis, shared by all workers. Stored outcomes fill it by their size, and it leaks
one share per full lifetime:

| level | outcomes |
|---|---|
| up to 1 share | live their full time |
| 1 to 1.5 | live shorter, down to seconds |
| 1.5 to 2 | live for seconds |
| above 2 | are refused if they are large, and live for seconds otherwise |

A publisher thus holds at most three shares: two fill the bucket, and one leaks in the meantime. Two publishers
could then fill Redis, and one login is two if it omits `user_id` at times. So shares shrink as Redis fills up, which
affects the largest publishers first.

Redis looks for expired keys at random, and among many others may keep one for minutes. An outcome that lives for
seconds is therefore read once more after it has expired, which frees its memory at once, and taken out of the bucket.
"""

import asyncio
import time
from collections import defaultdict, deque
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

import structlog

from heimdall.wire.result import RESULT_KEY_PREFIX
from worker.store.client import FAILURES, run_script
from worker.store.connection import StoreConnection

log = structlog.get_logger(__name__)

KEY_PREFIX: Final = "heimdall:publisher:"
SHORTEST_LIFE_S: Final = 10
"""Long enough that a job redelivered after a lost connection finds its outcome."""
SMALL_BYTES: Final = 16_384
"""Size up to which an outcome is never refused: enough for the result of one sample, or an error."""
OVERHEAD_BYTES: Final = 300
"""Memory that Redis needs for a key and its entry, without the value."""
_SHORTEST_FROM: Final = 1.5
"""Level from which outcomes have the shortest lifetime, in shares."""
_FULL: Final = 2.0
"""Level from which large outcomes are refused, in shares."""
_SHRINKS_FROM: Final = 0.4
_SHRUNK_AT: Final = 0.8
"""Fractions of `maxmemory` in use between which shares shrink."""
_SMALLEST: Final = 0.05
"""What remains of a share, so that small publishers are never affected."""
_CHECK_AFTER: Final = 0.01
"""Fraction of `maxmemory` that a worker stores before it reads the memory in use again."""
_MARGIN_S: Final = 1.0
"""An outcome is read again so long after it has expired."""
_CLOSE_S: Final = 1.0
"""Time limit of the last count, so that a silent Redis does not delay the exit."""
_MAX_PUBLISHERS: Final = 10_000
# ARGV: bytes, share, lifetime, now. If a worker's clock is up to a minute behind, nothing leaks. A later time is from a
# clock that was ahead: without the correction, nothing would leak until then.
_FILL: Final = """
local level, at = string.match(redis.call('GET', KEYS[1]) or '0:0', '^(.-):(.-)$')
local now = tonumber(ARGV[4])
if tonumber(at) > now + 60 then at = now end
now = math.max(tonumber(at), now)
local rate = tonumber(ARGV[2]) / tonumber(ARGV[3])
level = math.max(0, math.max(0, tonumber(level) - (now - tonumber(at)) * rate) + tonumber(ARGV[1]))
redis.call('SET', KEYS[1], string.format('%.0f:%.3f', level, now), 'EX', 2 * tonumber(ARGV[3]))
return string.format('%.0f', level)
"""


class Stored(NamedTuple):
    """An outcome that was stored, with its size in bytes and its lifetime in seconds."""

    job_id: str
    publisher: str | None
    size: int
    life_s: int


class _Level(NamedTuple):
    """Level of a bucket in bytes, at a time of the monotonic clock."""

    filled: float
    at: float


class Shares:
    """The buckets of all publishers. Without a known `maxmemory`, nothing is counted or limited.

    Args:
        share: fraction of `maxmemory` that one publisher may fill.
        life_s: full lifetime of an outcome, seconds.
    """

    def __init__(self, connection: StoreConnection, share: float, life_s: int) -> None:
        self._connection = connection
        self._share = share
        self._life_s = life_s
        self._levels: dict[str, _Level] = {}
        self._brief: deque[tuple[float, Stored]] = deque()
        """Outcomes that live for seconds, each with the time at which it has expired."""
        self._unchecked_bytes = 0
        self._warned = False

    @property
    def limit_bytes(self) -> float:
        """Full size of a share in bytes; 0 = no limit."""
        return self._share * self._connection.max_memory

    def life_s(self, publisher: str | None) -> int:
        """Lifetime of this publisher's next outcome, seconds."""
        limit = self._allowance()
        level = self._filled(publisher or "", time.monotonic()) / limit if limit else 0.0
        if level <= 1.0:
            return self._life_s
        shortest = min(SHORTEST_LIFE_S, self._life_s)
        left = max(0.0, (_SHORTEST_FROM - level) / (_SHORTEST_FROM - 1.0))
        return round(shortest + left * (self._life_s - shortest))

    def admits(self, publisher: str | None, size: int) -> bool:
        """Whether an outcome of this size may be stored. It then counts here until `fill` returns the fleet's count."""
        limit, name, now = self._allowance(), publisher or "", time.monotonic()
        if not limit:
            return True
        filled = self._filled(name, now)
        if size > SMALL_BYTES and filled > _FULL * limit:
            return False
        self._levels[name] = _Level(filled + size + OVERHEAD_BYTES, now)
        return True

    async def fill(self, stored: Sequence[Stored]) -> None:
        """Count stored outcomes. A failure is logged once, and only makes the counts too low."""
        if not self.limit_bytes or not self._connection.up:
            return
        if len(self._levels) > _MAX_PUBLISHERS:
            self._levels.clear()
        expired_at = time.monotonic() + _MARGIN_S
        self._brief.extend((expired_at + one.life_s, one) for one in stored if one.life_s <= SHORTEST_LIFE_S)
        await self._count(stored, 1)
        self._unchecked_bytes += sum(one.size for one in stored)
        if self._unchecked_bytes > _CHECK_AFTER * self._connection.max_memory:
            self._unchecked_bytes = 0
            await self._connection.memory_bytes()

    async def free_expired(self) -> None:
        """Free the memory of outcomes that lived for seconds, and take them out of the buckets."""
        now, due = time.monotonic(), []
        while self._connection.up and self._brief and self._brief[0][0] <= now:
            due.append(self._brief.popleft()[1])
        if not due:
            return
        keys = [RESULT_KEY_PREFIX + one.job_id for one in due]
        await self._connection.attempt(partial(self._connection.commands.execute, "MGET", *keys))
        await self._count(due, -1)

    async def close(self) -> None:
        """Leave outcomes that live for seconds to Redis. Otherwise they would stay in the buckets."""
        if self._connection.up:
            with suppress(TimeoutError):
                async with asyncio.timeout(_CLOSE_S):
                    await self._count([one for _, one in self._brief], -1)

    def _allowance(self) -> float:
        """Size of a share in bytes, given how full Redis is."""
        left = (_SHRUNK_AT - self._connection.usage) / (_SHRUNK_AT - _SHRINKS_FROM)
        return self.limit_bytes * min(1.0, max(_SMALLEST, left))

    def _filled(self, name: str, now: float) -> float:
        """Level of a publisher's bucket in bytes."""
        known = self._levels.get(name)
        return 0.0 if known is None else max(0.0, known.filled - (now - known.at) * self.limit_bytes / self._life_s)

    async def _count(self, outcomes: Iterable[Stored], sign: int) -> None:
        """Add outcomes to the buckets in Redis, or take them out if the sign is -1."""
        changes: defaultdict[str, int] = defaultdict(int)
        for one in outcomes:
            changes[one.publisher or ""] += sign * (one.size + OVERHEAD_BYTES)
        for name, change in changes.items():
            arguments = [change, self.limit_bytes, self._life_s, time.time()]
            try:
                filled = float(await run_script(self._connection.commands, _FILL, [KEY_PREFIX + name], arguments))
            except FAILURES as error:
                if not self._warned:
                    log.warning("store.uncounted", error=str(error))
                self._warned = True
                return
            self._levels[name] = _Level(filled, time.monotonic())
