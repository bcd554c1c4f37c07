"""Canary evaluation state in Redis: which ground-truth jobs were already scored, and the test statistics.

The state is shared so that all workers, across restarts, run a single test with a single false-alarm rate.
"""

from collections.abc import Callable, Sequence
from typing import Final, TypeVar

from heimdall.store.client import RedisClient

KEY_PREFIX: Final = "heimdall:truth:1:"
"""Prefix of the Redis keys for canary evaluation. The trailing number is the format version."""
_EVIDENCE_TTL_S: Final = 7 * 24 * 3600
_REPLACE: Final = """
if (redis.call('GET', KEYS[1]) or '') ~= ARGV[1] then return 0 end
redis.call('SET', KEYS[1], ARGV[2], 'EX', ARGV[3])
return 1
"""

Verdict = TypeVar("Verdict")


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

    async def read(self, name: str) -> bytes:
        """Return a stored value, which is empty at first."""
        return await self._commands.execute("GET", _key(name)) or b""

    async def clear(self, name: str) -> None:
        """Make a stored value empty again."""
        await self._commands.execute("SET", _key(name), b"", "EX", _EVIDENCE_TTL_S)

    async def update(self, name: str, change: Callable[[bytes], tuple[bytes, Verdict]]) -> Verdict:
        """Update a stored value with compare-and-set, retrying if another worker wrote it concurrently.

        The callback `change` receives the old value, which is empty at first. It returns a pair: the new value to
        store, and a verdict that this method passes back to its caller.
        """
        while True:
            before = await self.read(name)
            after, verdict = change(before)
            if await self._commands.run_script(_REPLACE, [_key(name)], [before, after, _EVIDENCE_TTL_S]):
                return verdict


def _key(name: str) -> str:
    return f"{KEY_PREFIX}canary:{name}"
