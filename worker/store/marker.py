"""Find out whether processes use the same Redis database, however their URLs are spelt.

Each process offers a random value under the same fresh key, and reports the value that the key then has. A fresh key is
needed because a database that was copied holds all older keys too.
"""

import asyncio
from secrets import token_hex
from typing import Final

from heimdall.infra.redis.client import FAILURES, RedisClient
from heimdall.infra.tasks import shield

_KEY_PREFIX: Final = "heimdall:probe:marker:1:"
"""The trailing number is the format version. Workers of every release may write under `heimdall:probe:`."""
_TTL_S: Final = 60
"""Seconds for which a marker is kept: well beyond the time for which a command's replies are awaited."""
_REPLY_DELAY_S: Final = 0.25
"""Seconds by which a slow Redis may delay a worker's reply, which must still arrive within the roll call."""


async def agree_on_marker(commands: RedisClient, occasion: str, timeout_s: float = _REPLY_DELAY_S) -> str | None:
    """Return this database's marker for an occasion, such as a command's id, or None if Redis does not give it."""
    key = f"{_KEY_PREFIX}{occasion}"
    call = commands.pipeline([("SET", key, token_hex(8), "NX", "EX", _TTL_S), ("GET", key)])
    try:
        async with asyncio.timeout(timeout_s):
            _, marker = await shield(asyncio.ensure_future(call))
    except (*FAILURES, TimeoutError):
        return None
    return marker.decode(errors="replace") if isinstance(marker, bytes) else None
