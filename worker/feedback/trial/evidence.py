"""Canary evaluation state in Redis: which ground-truth jobs were already scored, and each trial's record.

The state is shared so that all workers, across restarts, run a single test with a single false-alarm rate.
"""

import asyncio
import hashlib
import random
import time
from collections.abc import Callable, Sequence
from typing import Final

from heimdall.infra.redis.client import RedisClient

KEY_PREFIX: Final = "heimdall:truth:1:"
"""Prefix of the Redis keys for canary evaluation. The trailing number is the format version."""
_COLLISION_S: Final = 0.1
"""Longest random wait after another worker has written the same record, so that the two do not collide again."""
_RETRYING_S: Final = 0.5
"""Time for which collisions are retried. Over a thin link, one attempt takes longer, and the next would lose again."""
_EVIDENCE_TTL_S: Final = 7 * 24 * 3600
_REPLACE: Final = """
if redis.sha1hex(redis.call('GET', KEYS[1]) or '') ~= ARGV[1] then return 0 end
redis.call('SET', KEYS[1], ARGV[2], 'EX', ARGV[3])
return 1
"""


class EvidenceStore:
    """Reads and updates the shared canary evaluation state. Redis errors are raised to the caller.

    Args:
        counted_ttl_s: how long a counted job is remembered, seconds.
    """

    def __init__(self, commands: RedisClient, counted_ttl_s: int) -> None:
        self._commands = commands
        self._counted_ttl_s = counted_ttl_s

    async def are_new(self, digests: Sequence[str]) -> list[bool]:
        """Record in Redis that these jobs have been scored against ground truth.

        Return one flag per job digest, which is True if the job had not been recorded before.
        """
        keys = [f"{KEY_PREFIX}counted:{digest}" for digest in digests]
        marks = [("SET", key, "", "NX", "EX", self._counted_ttl_s) for key in keys]
        return list(map(bool, await self._commands.pipeline(marks)))

    async def update[Verdict](self, name: str, change: Callable[[bytes], tuple[bytes, Verdict]]) -> Verdict:
        """Update a stored value with compare-and-set, retrying if another worker wrote it concurrently.

        The callback `change` receives the old value, which is empty at first. It returns a pair: the new value to
        store, and a verdict that this method passes back to its caller.

        Raises:
            TimeoutError: other workers kept writing first. After a Redis error, the value may have been stored.
        """
        key, deadline = f"{KEY_PREFIX}trial:{name}", time.monotonic() + _RETRYING_S
        while True:
            before = await self._commands.execute("GET", key) or b""
            after, verdict = change(before)
            digest = hashlib.sha1(before, usedforsecurity=False).hexdigest()
            if after == before or await self._commands.run_script(_REPLACE, [key], [digest, after, _EVIDENCE_TTL_S]):
                return verdict
            if time.monotonic() > deadline:
                raise TimeoutError("other workers changed the trial record during the update, which is repeated later")
            await asyncio.sleep(random.uniform(0, _COLLISION_S))  # noqa: S311 - spreads the workers
