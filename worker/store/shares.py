"""Keep publishers from filling Redis, by shortening the lifetime of their outcomes.

Each publisher has a quota, and may borrow memory beyond it while Redis has room. An outcome gets the better of what
these two columns give it:

| publisher's level | Redis in use | outcomes |
|---|---|---|
| up to 1 quota | up to 50 % | live their full time |
| 1 to 1.5 | 50 to 60 % | live shorter, down to seconds |
| 1.5 to 2 | 60 to 70 % | live for seconds |
| above 2 | above 70 % | large results are refused; from 85 %, all results |

What lies between 60 and 70 % expires within seconds, so a refused job can soon be retried. Several publishers could
still fill Redis within their quotas. So quotas shrink above 70 %, which affects the largest publishers first.

The level is a counter in Redis that all workers share. Stored outcomes add their size, and it decays exponentially,
with the full lifetime as time constant. At a steady rate, it thus equals the memory that the outcomes occupy.

Redis looks for expired keys at random, and among many others may keep one for minutes. An outcome that lives for
seconds is therefore read once more after it has expired, which frees its memory at once, and taken off the level.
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

from heimdall.store.client import FAILURES
from heimdall.wire.result import RESULT_KEY_PREFIX
from worker.store.connection import StoreConnection
from worker.store.lifetimes import LifetimeReport

log = structlog.get_logger(__name__)

KEY_PREFIX: Final = "heimdall:publisher:"
SHORTEST_LIFE_S: Final = 10
"""Long enough that a job redelivered after a lost connection finds its outcome."""
SMALL_BYTES: Final = 16_384
"""Results up to this size are refused last. It is enough for the result of one sample."""
OVERHEAD_BYTES: Final = 300
"""Memory that Redis needs for a key and its entry, without the value."""
FULL_LIFE_USAGE: Final = 0.5
"""Fraction of `maxmemory` in use up to which every outcome lives its full time."""
_BORROWING: Final = (FULL_LIFE_USAGE, 0.6)
"""Fractions in use between which the lifetime in borrowed memory falls. The rest is kept for other publishers."""
_REFUSES_LARGE: Final = 0.7
_REFUSES_SMALL: Final = 0.85
"""Fractions in use above which results are refused. Errors are always stored, and need the remainder."""
_SHORTENING: Final = (1.0, 1.5)
"""Levels between which the lifetime falls, in quotas."""
_FULL: Final = 2.0
"""Level above which results may be refused, in quotas."""
_SHRINKING: Final = (_REFUSES_LARGE, 0.8)
"""Fractions in use between which quotas shrink."""
_SMALLEST: Final = 0.05
"""What remains of a quota, so that small publishers are never affected."""
_CHECK_AFTER: Final = 0.01
"""Fraction of `maxmemory` that a worker stores before it reads the memory in use again."""
_MARGIN_S: Final = 1.0
"""An outcome is read again so long after it has expired."""
_CLOSE_S: Final = 1.0
"""Time limit of the last count, so that a silent Redis does not delay the exit."""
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
    """An outcome that was stored, with its size in bytes and its lifetime in seconds."""

    job_id: str
    publisher: str | None
    size: int
    life_s: int


class _Level(NamedTuple):
    """A publisher's level in bytes, at a time of the monotonic clock."""

    filled: float
    at: float


class Shares:
    """The quotas of all publishers. Without a known `maxmemory`, nothing is counted or limited.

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
        self._brief: deque[tuple[float, Stored]] = deque()
        """Outcomes that live for seconds, each with the time at which it has expired."""
        self._admitted_bytes = 0
        """Size of the results that were admitted, but are not stored yet."""
        self._unchecked_bytes = 0
        """Size of the outcomes that were stored since the memory in use was read."""
        self._warned = False

    def life_s(self, publisher: str | None) -> int:
        """Lifetime of this publisher's next outcome, seconds."""
        usage = self._usage()
        if usage <= FULL_LIFE_USAGE:
            return self._life_s
        level = self._filled(publisher or "", time.monotonic()) / self._quota_bytes(usage)
        shortest = min(SHORTEST_LIFE_S, self._life_s)
        by_quota = shortest + _remaining(level, *_SHORTENING) * (self._life_s - shortest)
        # Geometric, so that most of the last borrowed memory is free again within minutes.
        borrowed = shortest * math.pow(self._life_s / shortest, _remaining(usage, *_BORROWING))
        return round(max(by_quota, borrowed))

    def admits(self, publisher: str | None, size: int) -> bool:
        """Whether a result of this size may be stored. It then counts here until `fill` returns the fleet's count."""
        if not self._connection.max_memory:
            return True
        name, now, usage = publisher or "", time.monotonic(), self._usage()
        filled = self._filled(name, now)
        is_crowded = usage > (_REFUSES_LARGE if size > SMALL_BYTES else _REFUSES_SMALL)
        if is_crowded and filled > _FULL * self._quota_bytes(usage):
            return False
        self._levels[name] = _Level(filled + size + OVERHEAD_BYTES, now)
        self._admitted_bytes += size
        return True

    async def fill(self, stored: Sequence[Stored]) -> None:
        """Count stored outcomes. A failure is logged once, and only makes the counts too low."""
        if not self._connection.max_memory or not self._connection.up:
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
        """Free expired outcomes, and return the bytes that Redis then uses; 0 if unknown. Call it every few seconds."""
        self.lifetimes.forget_old()
        if self._connection.up:
            self._admitted_bytes = 0  # Some results are never stored, as when another worker was first.
        return await self._check_memory()

    async def close(self) -> None:
        """Leave outcomes that live for seconds to Redis. Otherwise they would stay in the levels."""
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
        """Free the memory of outcomes that lived for seconds, and take them off the levels."""
        now, due = time.monotonic(), []
        while self._connection.up and self._brief and self._brief[0][0] <= now:
            due.append(self._brief.popleft()[1])
        if not due:
            return
        keys = [RESULT_KEY_PREFIX + outcome.job_id for outcome in due]
        await self._connection.attempt(partial(self._connection.commands.get_all, keys))
        await self._count(due, -1)

    def _usage(self) -> float:
        """Fraction of `maxmemory` in use, with what this worker has added since it last asked; 0 without a limit."""
        limit = self._connection.max_memory
        return (self._connection.used_memory + self._unchecked_bytes + self._admitted_bytes) / limit if limit else 0.0

    def _quota_bytes(self, usage: float) -> float:
        return self._share * self._connection.max_memory * max(_SMALLEST, _remaining(usage, *_SHRINKING))

    def _filled(self, name: str, now: float) -> float:
        """A publisher's level in bytes."""
        known = self._levels.get(name)
        return 0.0 if known is None else known.filled * math.exp((known.at - now) / self._life_s)

    async def _count(self, outcomes: Iterable[Stored], sign: int) -> None:
        """Add outcomes to the levels in Redis, or take them off if the sign is -1."""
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
            self._levels[name] = _Level(filled, time.monotonic())


def _remaining(value: float, start: float, end: float) -> float:
    """1 up to `start`, falling linearly to 0 at `end`."""
    return min(1.0, max(0.0, (end - value) / (end - start)))
