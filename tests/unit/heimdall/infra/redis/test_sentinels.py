"""Tests of how the answers of several Sentinels decide on the primary."""

import asyncio

import pytest
from redis.asyncio.sentinel import MasterNotFoundError

from heimdall.infra.redis import sentinels
from heimdall.infra.redis.sentinels import Sentinels

OLD, NEW = ("old", 6379), ("new", 6379)
DEAD, SILENT = "dead", "silent"


@pytest.fixture
async def primary(monkeypatch):
    """Yield a function that finds the primary when the Sentinels give these answers. The same client asks each time."""
    clients, answers = {}, []

    async def ask(sentinel, _service):
        answer = answers[sentinel.connection_pool.connection_kwargs["port"]]
        if answer == SILENT:
            await asyncio.Event().wait()
        if answer == DEAD:
            raise MasterNotFoundError("refused")
        return answer

    async def find(*given):
        answers[:] = given
        client = clients.setdefault(len(given), Sentinels([("s", port) for port in range(len(given))], {}))
        return await client.discover_master("heimdall")

    monkeypatch.setattr(sentinels, "_ask_for_primary", ask)
    monkeypatch.setattr(sentinels, "_MAJORITY_S", 0.01)
    yield find
    for client in clients.values():
        await client.stop_asking()


@pytest.mark.parametrize("first", [OLD, DEAD, SILENT])
async def test_majority_decides_whatever_the_first_sentinel_does(primary, first):
    """A Sentinel that is cut off with the old primary goes on naming it."""
    assert await primary(first, NEW, NEW) == NEW


async def test_outvoted_sentinel_does_not_lead_back_when_the_others_are_away(primary):
    """Results stored on the old primary would be discarded."""
    assert [await primary(*said) for said in ([OLD] * 3, (OLD, NEW, NEW), (OLD, DEAD, SILENT))] == [OLD, NEW, NEW]


async def test_lone_sentinel_is_followed_through_a_failover(primary):
    """A list of Sentinels works wherever one of them alone does."""
    assert [await primary(SILENT, DEAD, said) for said in (OLD, NEW, OLD)] == [OLD, NEW, OLD]


async def test_of_two_sentinels_the_one_with_news_is_followed(primary):
    """A URL may list only two of three."""
    assert [await primary(*said) for said in ((OLD, OLD), (OLD, NEW), (OLD, NEW))] == [OLD, NEW, NEW]


async def test_no_primary_is_named_if_no_sentinel_answers(primary):
    """An old answer is not taken for a present one."""
    await primary(OLD, OLD)
    with pytest.raises(MasterNotFoundError, match="refused; refused"):
        await primary(DEAD, DEAD)
