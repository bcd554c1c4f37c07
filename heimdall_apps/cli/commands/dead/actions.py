"""The broker operations behind `heimdall dead`: find, replay and drop dead letters."""

import heapq
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace
from itertools import groupby
from typing import Any, Final

from heimdall.client.transport.channel import check_url, user_of
from heimdall.wire.job import UNROUTED
from heimdall.wire.problems import ErrorCode
from heimdall_apps.cli.commands.dead.amqp10_fallback import Amqp10Letters, open_amqp10_letters
from heimdall_apps.cli.commands.dead.letter import NO_ROUTE, Letter, Selection
from heimdall_apps.cli.commands.dead.queue import MAX_LETTERS, DeadLetters, Undeliverable, open_dead_letters
from heimdall_apps.cli.commands.dead.replay import Replayed, ReplayOptions, ReplayResult, StoredOutcomes, open_replay
from worker.amqp.topology import LETTER_QUEUES

_ALL_QUEUES: Final = (*LETTER_QUEUES, UNROUTED)


@dataclass(frozen=True, slots=True)
class Matches:
    """The dead letters that match a filter.

    Attributes:
        letters: the matching dead letters, oldest first, up to the limit.
        matched: total number of matches, including those beyond the limit.
        in_queue: number of dead letters that were read.
    """

    letters: list[Letter]
    matched: int
    in_queue: int

    def document(self) -> dict[str, Any]:
        """Return the matches as the JSON document that `--json` prints."""
        return {
            "letters": [letter.document() for letter in self.letters],
            "counts": dict(Counter(letter.code for letter in self.letters)),
            "matched": self.matched,
            "in_queue": self.in_queue,
        }


async def find(url: str, selection: Selection, limit: int) -> Matches:
    """Return the matching dead letters without removing them from the queue."""

    async def look(dead: DeadLetters) -> Matches:
        letters = _oldest_first([held.letter async for held in dead.read() if held.letter in selection])
        return Matches(letters[:limit], len(letters), dead.fetched)

    return await _with_letters(url, look)


def _oldest_first(letters: Sequence[Letter]) -> list[Letter]:
    """Merge the letters of the queues, which were read one after the other, and keep the order of each."""
    queues = groupby(letters, lambda letter: letter.code if letter.code in {ErrorCode.TOO_LARGE, NO_ROUTE} else None)
    return list(heapq.merge(*(list(queue) for _, queue in queues), key=lambda letter: letter.failed_ns or 0))


async def find_bodies(url: str, job_id: str) -> list[tuple[Letter, bytes]]:
    """Return a job's dead letters and their bodies, without removing them from the queue."""

    async def look(dead: DeadLetters) -> list[tuple[Letter, bytes]]:
        return [(held.letter, held.body) async for held in dead.read() if held.letter.job_id == job_id]

    return await _with_letters(url, look)


async def replay(  # noqa: PLR0913 - a command's options
    url: str, redis_url: str, selection: Selection, limit: int, *, new_id: bool, routing_key: str | None
) -> list[Replayed]:
    """Republish the jobs of the matching dead letters, as described in `heimdall_apps.cli.commands.dead.replay`.

    Raises:
        CaptureError: a URL is not valid.
        Unavailable: Redis does not answer.
        BrokerUnreachable: the broker does not answer, or refuses.
    """
    options = ReplayOptions(new_id, user_of(check_url(url)), routing_key)
    stored = None if new_id else StoredOutcomes(redis_url)
    done: list[Replayed] = []  # Outlives a reader that stopped at a letter the broker cannot deliver.

    async def work(dead: DeadLetters) -> list[Replayed]:
        await (await open_replay(dead, stored, options, done)).run(selection, limit)
        return done

    try:
        await _with_letters(url, work)
    finally:
        if stored is not None:
            await stored.close()
    return await _keep_unrouted(url, done)


async def _keep_unrouted(url: str, done: Sequence[Replayed]) -> list[Replayed]:
    """Correct the result of each replayed job that no worker's queue took. The broker confirms those too."""

    async def look(dead: DeadLetters) -> dict[str | None, str | None]:
        return {held.letter.job_id: held.letter.routing_key async for held in dead.read()}

    keys = await _with_letters(url, look, [UNROUTED]) if done else {}

    def corrected(replayed: Replayed) -> Replayed:
        if replayed.result is not ReplayResult.REPLAYED or replayed.job_id not in keys:
            return replayed
        why = (
            f"no worker serves the routing key {keys[replayed.job_id]!r}, so the job is in {UNROUTED}: start such a "
            "worker, or give --routing-key"
        )
        return replace(replayed, result=ReplayResult.KEPT, why=why)

    return [corrected(replayed) for replayed in done]


async def drop(url: str, selection: Selection, limit: int, agree: Callable[[Matches], Awaitable[bool]]) -> list[Letter]:
    """Ask the `agree` callback for confirmation, then delete the matching dead letters and return them.

    The messages stay unacknowledged while the callback runs. Unrouted jobs have not failed, and may still get their
    result, so they match only by their id or their code.
    """

    async def work(dead: DeadLetters) -> list[Letter]:
        matching = {held.place: held.letter async for held in dead.read() if held.letter in selection}
        chosen = dict(list(matching.items())[:limit])
        found = Matches(list(chosen.values()), len(matching), dead.fetched)
        if not chosen or not await agree(found):
            return []
        await dead.acknowledge(chosen)
        return found.letters

    names_unrouted = selection.jobs or NO_ROUTE in selection.codes
    return await _with_letters(url, work, _ALL_QUEUES if names_unrouted else LETTER_QUEUES)


def replay_document(done: Sequence[Replayed]) -> dict[str, Any]:
    """Return the JSON document that `heimdall dead replay --json` prints."""
    return {
        "counts": {str(result): sum(replayed.result is result for replayed in done) for result in ReplayResult},
        "letters": [
            {
                "job_id": replayed.letter.job_id,
                "published_as": replayed.job_id if replayed.result is ReplayResult.REPLAYED else None,
                "code": replayed.letter.code,
                "result": replayed.result,
                "why": replayed.why or None,
            }
            for replayed in done
        ],
    }


def all_gone(done: Sequence[Replayed]) -> bool:
    """Return whether the replay removed all selected messages from the dead-letter queue."""
    return all(replayed.result is not ReplayResult.KEPT for replayed in done)


async def _with_letters[ResultT](
    url: str, work: Callable[[DeadLetters], Awaitable[ResultT]], queues: Sequence[str] = _ALL_QUEUES
) -> ResultT:
    """Open the queues and run `work` on them.

    If the broker cannot deliver some of a queue's messages over AMQP 0-9-1, fetch them over AMQP 1.0 and run `work`
    again.
    """
    amqp10: dict[str, Amqp10Letters] = {}
    async with AsyncExitStack() as exits:
        while True:
            try:
                async with open_dead_letters(url, queues, amqp10) as dead:
                    return await work(dead)
            except Undeliverable as error:
                if (queue := error.queue) in amqp10:
                    raise
            amqp10[queue] = await exits.enter_async_context(open_amqp10_letters(url, queue, MAX_LETTERS))
