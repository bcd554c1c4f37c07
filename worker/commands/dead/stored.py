"""The stored outcomes of dead letters' jobs: errors are deleted before a replay."""

from enum import StrEnum
from typing import Any, Final

import orjson
from redis.exceptions import RedisError

from heimdall.outcomes import open_redis
from heimdall.wire.result import RESULT_KEY_PREFIX
from worker.commands.dead.letter import Letter
from worker.errors import Unavailable

# Compare and delete: a worker may have stored another outcome in the meantime.
_TAKE_IF_SAME: Final = """
if redis.call('GET', KEYS[1]) ~= ARGV[1] then return -1 end
local left_ms = redis.call('PTTL', KEYS[1])
redis.call('DEL', KEYS[1])
return left_ms
"""
_CHANGED: Final = -1  # PTTL also returns -1, for a key without expiry; workers never write one.


class StoredState(StrEnum):
    """What is stored under a job's id, as it matters to a replay under the same id."""

    FREE = "free"
    ANSWERED = "a result for the same input is already stored"
    TAKEN = "the outcome stored under this id belongs to other input or another user: replay with --new-id"


class StoredOutcomes:
    """The outcomes in Redis.

    Args:
        url: of Redis.

    Raises:
        CaptureError: the URL is not valid.
    """

    def __init__(self, url: str) -> None:
        self._redis = open_redis(url)
        self._take_if_same: Any = self._redis.register_script(_TAKE_IF_SAME)
        self._taken: dict[Letter, tuple[bytes, int]] = {}

    async def delete_error(self, letter: Letter) -> StoredState:
        """Delete the stored error of this letter's job; leave anything else as it is.

        Raises:
            Unavailable: Redis does not answer; nothing was published.
        """
        key = f"{RESULT_KEY_PREFIX}{letter.job_id}"
        try:
            stored: Any = await self._redis.get(key)
            while stored is not None:
                state = judge(stored, letter)
                if state is not StoredState.FREE:
                    return state
                left_ms = int(await self._take_if_same(keys=[key], args=[stored]))
                if left_ms != _CHANGED:
                    self._taken[letter] = (stored, left_ms)
                    return state
                stored = await self._redis.get(key)
        except (RedisError, OSError) as error:
            raise Unavailable(f"Redis does not answer, so nothing more was replayed: {error}") from error
        return StoredState.FREE

    async def restore_error(self, letter: Letter) -> None:
        """Store the deleted error again, with the time to live it had left: the job was not published.

        Raises:
            Unavailable: Redis does not answer.
        """
        taken = self._taken.pop(letter, None)
        if taken is None or taken[1] <= 0:
            return
        try:
            await self._redis.set(f"{RESULT_KEY_PREFIX}{letter.job_id}", taken[0], nx=True, px=taken[1])
        except (RedisError, OSError) as error:
            raise Unavailable(
                f"Redis does not answer, so the error of {letter.job_id} is not stored: {error}"
            ) from error

    async def close(self) -> None:
        """Close the connections."""
        await self._redis.aclose()


def judge(stored: bytes, letter: Letter) -> StoredState:
    """Classify a stored outcome for a replay of this letter; FREE = an error that may be deleted. Pure."""
    try:
        document = orjson.loads(stored)
        digest, is_error = document.get("input_digest"), "code" in document
    except (orjson.JSONDecodeError, AttributeError):
        return StoredState.TAKEN
    if digest is not None and digest != letter.input_digest:
        return StoredState.TAKEN
    return StoredState.FREE if is_error else StoredState.ANSWERED
