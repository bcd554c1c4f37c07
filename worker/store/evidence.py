"""What all workers know of jobs with a truth: which were counted, and the evidence against a canary.

It is shared so that any number of workers, and their restarts, run one test with one rate of false alarms.
"""

from collections.abc import Callable, Sequence
from typing import Final, TypeVar

from heimdall.store.client import RedisClient

KEY_PREFIX: Final = "heimdall:truth:1:"
"""Ends with the version of what is stored."""
_EVIDENCE_TTL_S: Final = 7 * 24 * 3600
_REPLACE: Final = """
if (redis.call('GET', KEYS[1]) or '') ~= ARGV[1] then return 0 end
redis.call('SET', KEYS[1], ARGV[2], 'EX', ARGV[3])
return 1
"""

Verdict = TypeVar("Verdict")


class EvidenceStore:
    """The keys in Redis. Methods raise the client's errors.

    Args:
        counted_ttl_s: how long a counted job is remembered, seconds.
    """

    def __init__(self, commands: RedisClient, counted_ttl_s: int) -> None:
        self._commands = commands
        self._counted_ttl_s = counted_ttl_s

    async def are_new(self, digests: Sequence[str]) -> list[bool]:
        """Mark digests as counted. Returns for each whether this call was the first."""
        keys = [f"{KEY_PREFIX}counted:{digest}" for digest in digests]
        marks = [("SET", key, "", "NX", "EX", self._counted_ttl_s) for key in keys]
        return list(map(bool, await self._commands.pipeline(marks)))

    async def update(self, name: str, change: Callable[[bytes], tuple[bytes, Verdict]]) -> Verdict:
        """Change a value, which is empty at first, and return the change's verdict. Retries if another worker wrote."""
        key = f"{KEY_PREFIX}canary:{name}"
        while True:
            before = await self._commands.execute("GET", key) or b""
            after, verdict = change(before)
            if await self._commands.run_script(_REPLACE, [key], [before, after, _EVIDENCE_TTL_S]):
                return verdict
