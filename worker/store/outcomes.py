"""Store job outcomes in Redis at `heimdall:result:{job_id}`, and count attempts at suspected poison messages.

If two workers compute the same job, an atomic `SET NX GET EX` stores the first outcome, and both workers send it.
"""

from collections.abc import Sequence
from functools import partial
from typing import Any, Final
from uuid import uuid4

from redis.exceptions import ResponseError

from heimdall.wire.result import RESULT_KEY_PREFIX
from worker.store.connection import StoreConnection

SUSPECT_KEY_PREFIX = "heimdall:suspect:"
NO_OUTCOME = b""
"""Placeholder returned when a job's key holds a value of the wrong Redis type."""
_WRONG_TYPE = "WRONGTYPE"
_PROOF_TTL_S: Final = 10


class OutcomeStore:
    """Reads and writes job outcomes in Redis.

    Unless noted otherwise, methods retry while Redis is down, and raise `Unavailable` if this takes too long.

    Args:
        ttl_s: lifetime of an outcome, seconds.
    """

    def __init__(self, connection: StoreConnection, ttl_s: int) -> None:
        self._connection = connection
        self.ttl_s = ttl_s
        self._proof = f":{uuid4().hex}"  # Job ids contain no colon.
        connection.prove = self._prove

    async def lookup(self, job_ids: Sequence[str]) -> dict[str, bytes]:
        """Return each job's stored result or error, keyed by job ID. Jobs with nothing stored are omitted."""
        if not job_ids:
            return {}
        keys = [RESULT_KEY_PREFIX + job_id for job_id in job_ids]
        values = await self._connection.call_with_retry(partial(self._connection.commands.get_all, keys))
        return {job_id: stored for job_id, stored in zip(job_ids, values, strict=True) if stored is not None}

    async def save(self, outcomes: Sequence[tuple[str, bytes]], lives_s: Sequence[int] = ()) -> list[bytes]:
        """Store the jobs' results or errors in Redis, without overwriting existing entries.

        Args:
            outcomes: pairs of job id and outcome.
            lives_s: lifetime of each outcome, seconds; by default `ttl_s`.

        Returns:
            The stored outcome for each entry. If an id occurs twice, both entries get the first outcome.
        """
        if not outcomes:
            return []

        lives = lives_s or [self.ttl_s] * len(outcomes)
        entries = [(RESULT_KEY_PREFIX + job, new, life_s) for (job, new), life_s in zip(outcomes, lives, strict=True)]
        before = await self._connection.call_with_retry(partial(self._set_new, entries))
        return [new if stored is None else stored for (_, new), stored in zip(outcomes, before, strict=True)]

    async def _set_new(self, entries: Sequence[tuple[str, bytes, int]]) -> list[Any]:
        return [_checked_reply(answer) for answer in await self._connection.commands.set_new(entries)]

    async def _prove(self) -> None:
        """Check Redis's health by running the commands of normal operation on test keys."""
        keys = await self._connection.commands.key_on_each_primary(RESULT_KEY_PREFIX + self._proof)
        await self._set_new([(key, b"", _PROOF_TTL_S) for key in keys])
        await self._connection.commands.get_all(keys)
        suspect = SUSPECT_KEY_PREFIX + self._proof
        await self._count(suspect, 1)
        await self._connection.commands.execute("DEL", suspect)

    async def _count(self, key: str, starts: int) -> int:
        """Increase a job's attempt counter by `starts`, renew the counter's TTL, and return the new count."""
        commands = [("INCRBY", key, starts), ("EXPIRE", key, self.ttl_s)]
        count, _ = await self._connection.commands.pipeline(commands, atomic=True)
        return int(count)

    async def count_suspect(self, job_id: str) -> int:
        """Increment the Redis counter of processing attempts for a suspected poison message.

        Returns:
            Number of starts, including this one.
        """
        return await self._connection.call_with_retry(partial(self._count, SUSPECT_KEY_PREFIX + job_id, 1))

    async def clear_suspects(self, job_ids: Sequence[str]) -> None:
        """Delete the attempt counters of finished jobs. If Redis is down, the counters are left to expire."""
        if job_ids:
            deletions = [("DEL", SUSPECT_KEY_PREFIX + job_id) for job_id in job_ids]
            await self._connection.attempt(partial(self._connection.commands.pipeline, deletions))

    async def forgive_suspects(self, job_ids: Sequence[str]) -> None:
        """Decrement the attempt counters of jobs that were interrupted without a crash. Redis errors are ignored."""
        for job_id in job_ids:
            await self._connection.attempt(partial(self._count, SUSPECT_KEY_PREFIX + job_id, -1))


def _checked_reply(answer: Any) -> Any:
    """Return one reply from a Redis pipeline, raising it if it is an error.

    A WRONGTYPE error affects only its own key, and becomes `NO_OUTCOME` instead.
    """
    if isinstance(answer, ResponseError) and str(answer).startswith(_WRONG_TYPE):
        return NO_OUTCOME
    if isinstance(answer, Exception):
        raise answer
    return answer
