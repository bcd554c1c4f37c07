"""Wait until every job has a result or an error, and collect them."""

import asyncio
import signal
import time
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Final

import orjson

from heimdall.infra.redis.client import connect
from heimdall.wire.result import RESULT_KEY_PREFIX
from heimdall_apps.stack.process import OwnedProcess
from tests.chaos import journal
from tests.chaos.jobs import Bodies, number_of
from tests.chaos.oracle import Answer
from tests.chaos.workers import wait_for

PATIENCE_S: Final = 300.0
_CONFIRMED_S: Final = 60.0
_MGET: Final = 1000
_REDIS_TIMEOUT_S: Final = 10.0
_POLL_S: Final = 0.3
_QUIET_S: Final = 2.0


def until_confirmed(load: OwnedProcess, directory: Path, jobs: int) -> bool:
    """Stop the load generator once the broker has confirmed the given number of jobs.

    Returns whether every published job was confirmed.
    """
    wait_for(lambda: len(journal.confirmed(directory)) >= jobs or not load.running, PATIENCE_S, _POLL_S)
    if load.running:
        load.signal(signal.SIGUSR1)
    return wait_for((directory / journal.DONE).exists, _CONFIRMED_S) is not None


def until_answered(journals: Sequence[Path], has_end: Callable[[set[str]], set[str]], stuck_s: float) -> None:
    """Wait until every confirmed job has an outcome, or progress stalls.

    Args:
        journals: the load generator's log directories.
        has_end: function that takes the ids of jobs without a reply and returns those that finished anyway.
        stuck_s: seconds without progress after which to give up.
    """
    missing, since = -1, time.monotonic()
    ends = since + PATIENCE_S
    while time.monotonic() < min(ends, since + stuck_s):
        open_ = set(journal.confirmed(*journals)) - journal.answered(*journals)
        if not open_ or open_ <= has_end(open_):
            return
        if len(open_) != missing:
            missing, since = len(open_), time.monotonic()
        time.sleep(_POLL_S)


def until_recorded(journals: Sequence[Path]) -> None:
    """Wait until the reply and event logs stop growing. The recorder can lag far behind on a busy machine."""
    before = -1
    while (size := sum((log / name).stat().st_size for log in journals for name in ("replies", "events"))) > before:
        before = size
        time.sleep(_QUIET_S)


def stored(redis_url: str, bodies: Bodies, jobs: Iterable[str]) -> dict[str, Answer]:
    """Read the jobs' stored results and errors from Redis."""
    return asyncio.run(_stored(redis_url, bodies, sorted(jobs)))


async def _stored(redis_url: str, bodies: Bodies, wanted: Sequence[str]) -> dict[str, Answer]:
    outcomes: dict[str, Answer] = {}
    client = connect(redis_url, _REDIS_TIMEOUT_S)
    try:
        for start in range(0, len(wanted), _MGET):
            part = wanted[start : start + _MGET]
            values = await client.get_all([RESULT_KEY_PREFIX + job for job in part])
            outcomes |= {job: _answer(job, body, bodies) for job, body in zip(part, values, strict=True) if body}
    finally:
        await client.close()
    return outcomes


def _answer(job: str, body: bytes, bodies: Bodies) -> Answer:
    document = orjson.loads(body)
    fits = document.get("job_id") == job and bodies.fits(number_of(job), document)
    return Answer(journal.digest(body), document.get("code"), fits)
