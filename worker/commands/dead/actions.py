"""What `heimdall dead` does on the broker: find, replay, drop."""

from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

from heimdall.amqp.channel import check_url, user_of
from worker.commands.dead.amqp10_fallback import open_amqp10_letters
from worker.commands.dead.letter import Letter, Selection
from worker.commands.dead.queue import MAX_LETTERS, DeadLetters, Undeliverable, open_dead_letters
from worker.commands.dead.replay import Replayed, ReplayOptions, ReplayResult, StoredOutcomes, open_replay

ResultT = TypeVar("ResultT")


@dataclass(frozen=True, slots=True)
class Matches:
    """The letters that match a selection.

    Attributes:
        letters: oldest first, up to the limit.
        matched: number of letters that match, with those over the limit.
        in_queue: number of letters read.
    """

    letters: list[Letter]
    matched: int
    in_queue: int

    def document(self) -> dict[str, Any]:
        """The JSON document of `--json`."""
        return {
            "letters": [letter.document() for letter in self.letters],
            "counts": dict(Counter(letter.code for letter in self.letters)),
            "matched": self.matched,
            "meant": self.matched,  # Its name in release 0.1.
            "in_queue": self.in_queue,
        }


async def find(url: str, selection: Selection, limit: int) -> Matches:
    """Find the matching letters; the queue stays as it is."""

    async def look(dead: DeadLetters) -> Matches:
        letters = [held.letter async for held in dead.read() if held.letter in selection]
        return Matches(letters[:limit], len(letters), dead.fetched)

    return await _with_letters(url, look)


async def find_bodies(url: str, job_id: str) -> list[tuple[Letter, bytes]]:
    """Find the letters of one job, with their bodies; the queue stays as it is."""

    async def look(dead: DeadLetters) -> list[tuple[Letter, bytes]]:
        return [(held.letter, held.body) async for held in dead.read() if held.letter.job_id == job_id]

    return await _with_letters(url, look)


async def replay(  # noqa: PLR0913 - a command's options
    url: str, redis_url: str, selection: Selection, limit: int, *, new_id: bool, routing_key: str | None
) -> list[Replayed]:
    """Replay the matching letters; see `worker.commands.dead.replay`.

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
        return await _with_letters(url, work)
    finally:
        if stored is not None:
            await stored.close()


async def drop(url: str, selection: Selection, limit: int, agree: Callable[[Matches], Awaitable[bool]]) -> list[Letter]:
    """Remove the matching letters if `agree`, which is given them, returns true. They are held until it does."""

    async def work(dead: DeadLetters) -> list[Letter]:
        matching = {held.place: held.letter async for held in dead.read() if held.letter in selection}
        chosen = dict(list(matching.items())[:limit])
        found = Matches(list(chosen.values()), len(matching), dead.fetched)
        if not chosen or not await agree(found):
            return []
        await dead.acknowledge(chosen)
        return found.letters

    return await _with_letters(url, work)


def replay_document(done: Sequence[Replayed]) -> dict[str, Any]:
    """The JSON document of `heimdall dead replay --json`."""
    return {
        "counts": {str(result): sum(replayed.result is result for replayed in done) for result in ReplayResult},
        "letters": [
            {
                "job_id": replayed.letter.job_id,
                "published_as": replayed.job_id if replayed.result is ReplayResult.REPLAYED else None,
                "code": replayed.letter.code,
                "result": replayed.result,
                "fate": replayed.result,  # Its name in release 0.1.
                "why": replayed.why or None,
            }
            for replayed in done
        ],
    }


def all_gone(done: Sequence[Replayed]) -> bool:
    """Whether no letter was kept."""
    return all(replayed.result is not ReplayResult.KEPT for replayed in done)


async def _with_letters(url: str, work: Callable[[DeadLetters], Awaitable[ResultT]]) -> ResultT:
    """Run `work` on the dead letters. If the broker fails to deliver one, hold such letters by AMQP 1.0 and retry."""
    try:
        async with open_dead_letters(url) as dead:
            return await work(dead)
    except Undeliverable:
        pass
    async with open_amqp10_letters(url, MAX_LETTERS) as amqp10, open_dead_letters(url, amqp10) as dead:
        return await work(dead)
