"""Write the index of recent results, which `heimdall.wire.recent` describes.

Outcomes have different lifetimes, because quotas shorten some. A further sorted set, `expiry`, therefore holds each
entry with the time at which its outcome expires, and every write removes the entries that are due. The keys themselves
expire with their longest-lived entry. All times come from Redis's clock, so the workers' clocks need not agree.
"""

from collections.abc import Iterable
from functools import lru_cache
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
# KEYS: see above. ARGV: the keys' prefix, `_REMOVED_AT_ONCE`, and a JSON list of [job id, lists, lifetime in seconds].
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
    """Lists stored results by time. No job depends on it, so a failure is only logged."""

    def __init__(self, connection: StoreConnection) -> None:
        self._connection = connection
        self._is_failing = False

    async def add(self, results: Iterable[Listed]) -> None:
        """List results as the newest ones, and remove the entries of expired ones."""
        if not self._connection.up:
            return
        try:
            await self.write(results)
        except FAILURES as error:
            if not self._is_failing:
                log.warning("store.unlisted", error=self._connection.explain(error))
            self._is_failing = True
        else:
            self._is_failing = False

    async def write(self, results: Iterable[Listed]) -> None:
        """Do what `add` does, but raise Redis's errors."""
        entries = [(job_id, _lists(publisher, session), life_s) for job_id, publisher, session, life_s in results]
        arguments = (INDEX_KEY_PREFIX, _REMOVED_AT_ONCE, orjson.dumps(entries))
        await self._connection.commands.run_script(_UPDATE, _KEYS, arguments)


@lru_cache(maxsize=1024)
def _lists(publisher: str | None, session_id: str | None) -> list[str]:
    """Return the names of all lists in which a result belongs. Callers must not change them."""
    return sorted({list_name(user, session) for user in (None, publisher) for session in (None, session_id)})
