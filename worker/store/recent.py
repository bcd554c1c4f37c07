"""Write the index of recent results, which `heimdall.wire.recent` describes.

Outcomes have different lifetimes, because quotas shorten some. A further sorted set, `expiry`, therefore holds each
entry with the time at which its outcome expires, and every write removes the entries that are due. The keys themselves
expire with their longest-lived entry. All times come from Redis's clock, so the workers' clocks need not agree.

Entries that Redis refuses wait in the worker's memory, and are offered again. A Cluster refuses them while it migrates
the index's slot.
"""

import asyncio
import math
import time
from collections import deque
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import lru_cache
from itertools import islice
from typing import Final, NamedTuple

import orjson
import structlog

from heimdall.infra.redis.client import FAILURES
from heimdall.wire.recent import INDEX_KEY_PREFIX, list_name
from worker.store.connection import StoreConnection

log = structlog.get_logger(__name__)

_KEYS: Final = (f"{INDEX_KEY_PREFIX}expiry", INDEX_KEY_PREFIX + list_name(None, None))
_REMOVED_AT_ONCE: Final = 2000
"""Entries that one write removes at most. It is more than a batch can add, and blocks Redis for about 10 ms."""
_RETRY_S: Final = 1.0
_RETRIED_AT_ONCE: Final = 500
"""Entries in one write of a retry. It blocks Redis for a few milliseconds."""
_MOST_WAITING: Final = 100_000
"""Entries that wait for a retry, in some 30 MB. Beyond that, the oldest are given up."""
_CLOSE_S: Final = 1.0
"""Timeout for the last retry, so that an unresponsive Redis does not delay the exit."""
_MEMBER_BYTES: Final = 120
"""Memory that Redis needs for a member of a large sorted set, without its text."""
# KEYS: see above, followed by every list that gets an entry. During a slot's migration, Redis then runs the script only
# on a node that has them all.
# ARGV: the keys' prefix, `_REMOVED_AT_ONCE`, and a JSON list of [job id, lists, lifetime in seconds].
# One JSON argument costs the worker far less than a command, or even a word, for each entry.
_UPDATE: Final = """
local clock = redis.call('TIME')
local now = clock[1] * 1e6 + clock[2]
local function whole(number) return string.format('%.0f', number) end

for _, due in ipairs(redis.call('ZRANGE', KEYS[1], 0, whole(now), 'BYSCORE', 'LIMIT', 0, ARGV[2])) do
  local job, lists = unpack(cjson.decode(due))
  for _, list in ipairs(lists) do redis.call('ZREM', ARGV[1] .. list, job) end
  redis.call('ZREM', KEYS[1], due)
end

local score = math.max(now, tonumber(redis.call('ZRANGE', KEYS[2], -1, -1, 'WITHSCORES')[2] or 0))
local lives = {}
local function add(key, at, member, life)
  redis.call('ZADD', key, whole(at), member)
  lives[key] = math.max(lives[key] or 0, life)
end
for _, entry in ipairs(cjson.decode(ARGV[3])) do
  local job, lists, life = unpack(entry)
  score = score + 1
  add(KEYS[1], now + life * 1e6, cjson.encode({job, lists}), life)
  for _, list in ipairs(lists) do add(ARGV[1] .. list, score, job, life) end
end
for key, life in pairs(lives) do
  if redis.call('EXPIRE', key, life, 'NX') == 0 then redis.call('EXPIRE', key, life, 'GT') end
end
"""


class Listed(NamedTuple):
    """A stored result, with its lifetime in seconds."""

    job_id: str
    publisher: str | None
    session_id: str | None
    life_s: int


class RecentIndex:
    """Lists stored results by time. No job depends on it, so a failure is logged, and retried by `run`."""

    def __init__(self, connection: StoreConnection) -> None:
        self._connection = connection
        self._waiting: deque[tuple[float, Listed]] = deque(maxlen=_MOST_WAITING)
        """The results that are not listed yet, oldest first, each with the monotonic time at which it expires."""

    async def add(self, results: Sequence[Listed]) -> None:
        """List results that have just been stored as the newest ones, and remove the entries of expired ones."""
        try:
            await self.write(results)
        except FAILURES as error:
            if not self._waiting:
                log.warning("store.unlisted", error=self._connection.explain(error))
            now = time.monotonic()
            self._waiting.extend((now + result.life_s, result) for result in results)

    async def write(self, results: Iterable[Listed]) -> None:
        """Try once what `add` does, and raise Redis's errors."""
        entries = [(job_id, _lists(publisher, session), life_s) for job_id, publisher, session, life_s in results]
        keys = {INDEX_KEY_PREFIX + name for _, lists, _ in entries for name in lists}.difference(_KEYS)
        arguments = (INDEX_KEY_PREFIX, _REMOVED_AT_ONCE, orjson.dumps(entries))
        await self._connection.commands.run_script(_UPDATE, [*_KEYS, *keys], arguments)

    async def run(self) -> None:
        """List the results that Redis has refused. Runs until cancelled."""
        while True:
            await asyncio.sleep(_RETRY_S)
            await self._retry()

    async def close(self) -> None:
        """Offer the waiting results for the last time."""
        with suppress(TimeoutError):
            async with asyncio.timeout(_CLOSE_S):
                await self._retry()

    async def _retry(self) -> None:
        with suppress(*FAILURES):
            while oldest := list(islice(self._waiting, _RETRIED_AT_ONCE)):
                now = time.monotonic()
                await self.write(result._replace(life_s=math.ceil(end - now)) for end, result in oldest if end > now)
                for entry in oldest:
                    if self._waiting and self._waiting[0] is entry:  # Unless newer ones have pushed it out meanwhile.
                        self._waiting.popleft()


def index_bytes(job_id: str, publisher: str | None, session_id: str | None) -> int:
    """Estimate the memory that Redis needs to list a result: a member of each list, and one that names the lists."""
    lists = _lists(publisher, session_id)
    # The names count twice, because a session with a single result has keys of its own.
    return (len(lists) + 1) * (_MEMBER_BYTES + len(job_id)) + 2 * sum(map(len, lists))


@lru_cache(maxsize=1024)
def _lists(publisher: str | None, session_id: str | None) -> list[str]:
    """Return the names of all lists in which a result belongs. Callers must not change them."""
    return sorted({list_name(user, session) for user in (None, publisher) for session in (None, session_id)})
