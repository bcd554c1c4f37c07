"""How long a job may wait for its confirm, and how many jobs are sent again."""

import asyncio
from itertools import count

import pytest

from heimdall.amqp.confirms import Confirms
from heimdall.amqp.retry_budget import RetryBudget

LIMIT_S = 0.02


async def waiting(confirms, confirmed, size=0):
    """Wait for a confirm."""
    async with confirms.awaited(size, LIMIT_S):
        await confirmed.wait()


async def test_wait_goes_on_while_the_unsent_data_shrinks_and_ends_when_it_stands_still():
    """Each reading is a check, and twenty of them take several times the limit."""
    readings = list(range(100_000, 120_000, 1000))
    confirms = Confirms(lambda: readings.pop() if readings else 100_000, int)
    with pytest.raises(TimeoutError):
        await waiting(confirms, asyncio.Event())
    assert not readings


async def test_later_jobs_do_not_keep_a_job_waiting_that_was_sent():
    """Otherwise, a busy client would never leave a node that takes data but confirms nothing."""
    readings = [*range(100_000, 200_000, 100), 0]
    with pytest.raises(TimeoutError):
        await waiting(Confirms(readings.pop, int), asyncio.Event())
    assert len(readings) == 1000


async def test_large_job_gets_the_time_that_it_needs_behind_a_proxy():
    """A small job behind it gets that time too."""
    confirms, confirmed = Confirms(int, count().__next__), asyncio.Event()
    waits = asyncio.gather(waiting(confirms, confirmed, size=16 << 20), waiting(confirms, confirmed))
    await asyncio.sleep(5 * LIMIT_S)
    confirmed.set()
    assert await waits == [None, None]


async def test_large_job_gets_no_more_time_from_a_silent_broker():
    """At the slowest rate, it would have a day."""
    with pytest.raises(TimeoutError):
        await waiting(Confirms(int, int), asyncio.Event(), size=1 << 32)


def test_all_jobs_of_a_frozen_worker_are_sent_again():
    """It holds at most 128."""
    budget = RetryBudget(0.0)
    assert sum(budget.take(0.0) for _ in range(200)) == 128


def test_overload_uses_up_the_budget_which_returns_afterwards():
    """Of 15 calls per second, 10 are answered in time."""
    budget, repeats = RetryBudget(0.0), 0
    for call in range(15 * 60):
        is_late = call % 3 == 0
        repeats += is_late and budget.take(call / 15)
        budget.note_reply(call / 15, is_late=is_late)
    assert repeats < 20
    assert sum(budget.take(65.0) for _ in range(200)) == 128
