"""Tests of the memory for request bodies: quotas, waiting, and spare bodies."""

import asyncio
from contextlib import ExitStack

import pytest
from fastapi import Request

from heimdall_apps.gateway.bodies import Bodies
from heimdall_apps.gateway.options import GatewayLimits
from heimdall_apps.gateway.problems import GatewayProblem

CHUNK = 100_000
MIB = 2**20
SMALL = GatewayLimits(body_bytes=50, held_bytes=100, waiting_uploads=2)


def request(size: int, *, is_stated: bool = True) -> Request:
    """Build a POST request whose body arrives in chunks, between which other uploads go on."""
    left = size

    async def receive() -> dict[str, object]:
        nonlocal left
        await asyncio.sleep(0)
        chunk = bytes(min(CHUNK, left))
        left -= len(chunk)
        return {"type": "http.request", "body": chunk, "more_body": left > 0}

    headers = [(b"content-length", b"%d" % size)] if is_stated else []
    return Request({"type": "http", "method": "POST", "headers": headers}, receive)


async def upload(bodies: Bodies, caller: str, size: int, patience_s: float = 60.0) -> int:
    """Read a body, release it, and return its length."""
    with bodies.reading(request(size), caller, patience_s) as body:
        return len(await body.read())


async def test_caller_at_its_quota_waits_while_others_are_served():
    """It gets 429 only if its patience ends. If the others have filled the memory, a third caller gets 503."""
    bodies = Bodies(SMALL)
    with bodies.reading(request(50), "mallory", 60) as first:
        await first.read()
        waiting = asyncio.create_task(upload(bodies, "mallory", 1))
        with bodies.reading(request(50), "alice", 60) as other:
            await other.read()
            for caller, status in (("mallory", 429), ("bob", 503)):
                with pytest.raises(GatewayProblem, match="has waited") as refused:
                    await upload(bodies, caller, 1, patience_s=0)
                assert refused.value.status == status
        assert (bodies.held, waiting.done()) == (50, False)
    assert (await waiting, bodies.held) == (1, 0)


async def test_waiting_line_is_limited_and_forgets_those_who_leave():
    """An upload that is cancelled reserves nothing, also if its turn has just come."""
    bodies = Bodies(SMALL)
    with bodies.reading(request(50), "alice", 60) as first:
        await first.read()
        waiting = [asyncio.create_task(upload(bodies, "alice", 20)) for _ in range(2)]
        await asyncio.sleep(0)
        with pytest.raises(GatewayProblem, match="too many uploads"):
            await upload(bodies, "alice", 1)
        waiting[0].cancel()
    waiting[1].cancel()
    await asyncio.wait(waiting)
    assert (bodies.held, await upload(bodies, "alice", 50)) == (0, 50)


@pytest.mark.parametrize("is_stated", [True, False])
async def test_parallel_uploads_beyond_the_memory_all_finish_within_it(is_stated):
    """If each held a part of the memory and waited for more, none would."""
    bodies, peak = Bodies(GatewayLimits(body_bytes=2 * MIB, held_bytes=8 * MIB)), 0

    async def one(caller: str) -> int:
        nonlocal peak
        with bodies.reading(request(MIB, is_stated=is_stated), caller, 60) as body:
            length, peak = len(await body.read()), max(peak, bodies.held)
            return length

    assert await asyncio.gather(*map(one, "abc" * 30)) == [MIB] * 90
    assert (4 * MIB < peak <= 8 * MIB, bodies.held) == (True, 0)


async def test_spare_bodies_are_kept_until_their_room_is_needed():
    """They count against no quota, and the oldest go first."""
    bodies, dropped = Bodies(SMALL), []
    with ExitStack() as pending:
        for number in range(4):
            body = pending.enter_context(bodies.reading(request(40), "alice", 0))
            await body.read()
            bodies.keep_spare(body, lambda number=number: dropped.append(number))
        assert (dropped, bodies.held) == ([0, 1], 80)
    assert bodies.held == 0


async def test_nothing_more_is_made_while_a_callers_quota_is_exceeded():
    """The second body waits until the job that the first has become is confirmed. Other callers get the slot."""
    bodies, slots = Bodies(SMALL), asyncio.Semaphore(1)

    async def convert(body, size):
        async with body.converting(slots):
            body.replace(size)

    with ExitStack() as requests:
        callers = ("mallory", "mallory", "alice")
        first, second, other = (requests.enter_context(bodies.reading(request(15), name, 60)) for name in callers)
        for body in (first, second, other):
            await body.read()
        await convert(first, 60)
        waiting = asyncio.create_task(convert(second, 30))
        with pytest.raises(GatewayProblem, match="your quota"):
            async with bodies.making("mallory", slots, 0.01):
                pass
        await convert(other, 10)
        assert (bodies.held, waiting.done()) == (60 + 15 + 10, False)
        bodies.keep_spare(first, lambda: None, kept_bytes=5)
        await waiting
        assert bodies.held == 60 + 30 + 10
    assert bodies.held == 0
