"""Read pages of recent results from the index that `heimdall.wire.recent` describes."""

from typing import TYPE_CHECKING, Any, Final, NamedTuple

import orjson

from heimdall.wire.recent import INDEX_KEY_PREFIX, list_name
from heimdall.wire.result import RESULT_KEY_PREFIX

if TYPE_CHECKING:
    from heimdall.infra.redis.client import RedisClient

_READ_AT_ONCE: Final = 25
"""Results per round trip. One result may have 1 MiB, so this bounds the memory of a listing."""
_PAGE_BYTES: Final = 4 * 1024 * 1024
"""A page ends at this size, which some hundreds of ordinary results reach."""
_MOST_SKIPPED: Final = 1000
"""A page ends after so many entries without a result. Only writes remove those, so an idle system can have many."""


class Selection(NamedTuple):
    """Which results to list. None selects all.

    Attributes:
        since_us, before_us: bounds on the Unix time at which a result was listed. The first is inclusive.
        model_version: no list is kept for it, so the results of other versions are read and skipped.
    """

    publisher: str | None = None
    session_id: str | None = None
    since_us: int | None = None
    before_us: int | None = None
    model_version: str | None = None

    def matches(self, result: dict[str, Any]) -> bool:
        """Return whether a stored outcome belongs here. An id may have been used again since it was listed."""
        wanted = {"publisher": self.publisher, "session_id": self.session_id, "model_version": self.model_version}
        return result.get("code") is None and all(value in (None, result.get(name)) for name, value in wanted.items())


class Page(NamedTuple):
    """Some results, newest first.

    Attributes:
        results: each job's id, with its result as it is stored.
        before_us: where the next page begins, or None if this is the last.
    """

    results: list[tuple[str, bytes]]
    before_us: int | None


async def read_page(redis: RedisClient, selection: Selection, limit: int) -> Page:
    """Return up to `limit` results. A page that is not the last may have fewer. Raises Redis's errors."""
    results: list[tuple[str, bytes]] = []
    size = skipped = 0
    while True:
        count = min(limit - len(results), _READ_AT_ONCE)
        entries = await _entries(redis, selection, count + 1)  # One more shows whether another page follows.
        job_ids = [job_id for job_id, _ in entries[:count]]
        bodies = await redis.get_all([RESULT_KEY_PREFIX + job_id for job_id in job_ids]) if job_ids else []
        for job_id, body in zip(job_ids, bodies, strict=True):
            if body is not None and _is_selected(body, selection):
                results.append((job_id, body))
                size += len(body)
            else:
                skipped += 1
        if len(entries) <= count:
            return Page(results, None)
        selection = selection._replace(before_us=entries[count - 1][1])
        if len(results) == limit or size >= _PAGE_BYTES or skipped >= _MOST_SKIPPED:
            return Page(results, selection.before_us)


async def _entries(redis: RedisClient, selection: Selection, count: int) -> list[tuple[str, int]]:
    """Return the newest job ids of a selection, each with its score."""
    key = INDEX_KEY_PREFIX + list_name(selection.publisher, selection.session_id)
    newest = "+inf" if selection.before_us is None else f"({selection.before_us}"
    oldest = "-inf" if selection.since_us is None else selection.since_us
    reply = await redis.execute("ZRANGE", key, newest, oldest, "BYSCORE", "REV", "LIMIT", 0, count, "WITHSCORES")
    return [(job_id.decode(), int(float(score))) for job_id, score in zip(reply[::2], reply[1::2], strict=True)]


def _is_selected(body: bytes, selection: Selection) -> bool:
    try:
        result = orjson.loads(body)
    except orjson.JSONDecodeError:  # Another program has written the key.
        return False
    return isinstance(result, dict) and selection.matches(result)
