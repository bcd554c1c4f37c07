"""How long a job may wait for its confirm, and how many jobs are sent again."""

import asyncio
import itertools
from types import SimpleNamespace

import pytest

from heimdall.client.transport.confirms import Confirms
from heimdall.client.transport.retry_budget import RetryBudget

LIMIT_S = 0.02


async def waiting(confirms, confirmed, size=0):
    """Wait for a confirm."""
    async with confirms.awaited(size, LIMIT_S):
        await confirmed.wait()


async def test_wait_goes_on_while_the_unsent_data_shrinks_and_ends_when_it_stands_still():
    """Each reading is a check, and twenty of them take several times the limit."""
    readings = list(range(100_000, 120_000, 1000))
    confirms = Confirms(lambda: readings.pop() if readings else 100_000)
    ticks = itertools.count(step=LIMIT_S / 4)  # On the real clock, a pause before the first check would end the wait.
    confirms._loop = SimpleNamespace(time=lambda: next(ticks), call_later=asyncio.get_running_loop().call_later)
    with pytest.raises(TimeoutError):
        await waiting(confirms, asyncio.Event())
    assert not readings


async def test_later_jobs_do_not_keep_a_job_waiting_that_was_sent():
    """Otherwise, a busy client would never leave a node that takes data but confirms nothing."""
    readings = [*range(100_000, 200_000, 100), 0]
    with pytest.raises(TimeoutError):
        await waiting(Confirms(readings.pop), asyncio.Event())
    assert len(readings) == 1000


async def test_small_job_is_allowed_the_upload_of_a_large_one_ahead_of_it():
    """Otherwise, it would end the link that carries both."""
    confirms = Confirms(int)
    assert confirms.slowest_upload_s(500) == 0.01
    async with confirms.awaited(1_000_000, 3600):
        assert confirms.slowest_upload_s(500) == 20


async def test_size_does_not_extend_a_wait():
    """At the slowest rate, this job would need a day."""
    with pytest.raises(TimeoutError):
        await waiting(Confirms(int), asyncio.Event(), size=1 << 32)


@pytest.mark.parametrize(
    ("size", "took_s", "slowest_s"),
    [(1_000_000, 0.1, 1), (1_000_000, 15, 20), (10_000, 0.001, 20)],
    ids=["fast link", "thin link", "small job"],
)
async def test_hidden_upload_is_allowed_for_until_the_link_has_proved_fast(monkeypatch, size, took_s, slowest_s):
    """After that, a missing confirm means a node that is cut off, which the client must leave in time."""
    confirms, loop = Confirms(int), asyncio.get_running_loop()
    confirms._loop = clock = SimpleNamespace(time=lambda: 0.0, call_later=loop.call_later)
    async with confirms.awaited(size, 3600):
        monkeypatch.setattr(clock, "time", lambda: took_s)
    assert confirms.slowest_upload_s(1_000_000) == pytest.approx(slowest_s)


def test_repeats_alone_are_not_taken_for_overload():
    """Without any worker, they use up the budget too."""
    budget = RetryBudget(0.0)
    while budget.take(0.0):
        pass
    assert not budget.is_overloaded(0.0)
    budget.note_reply(1.0, is_late=True)
    assert [budget.is_overloaded(now) for now in (2.0, 60.0)] == [True, False]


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
