import math
import time

import pytest
from structlog.testing import capture_logs

from heimdall.wire.result import RESULT_KEY_PREFIX
from worker.store.lifetimes import REMEMBERED_S
from worker.store.shares import OVERHEAD_BYTES, SHORTEST_LIFE_S, SMALL_BYTES, Shares, Stored

LIFE_S = 3600
MAX_MEMORY = 4_000_000
SHARE = 0.25


@pytest.fixture
def memory():
    """What Redis reports of its memory: none is left to borrow. The server is shared, so it has no real limit."""
    return {"maxmemory": MAX_MEMORY, "used_memory": int(0.6 * MAX_MEMORY)}


@pytest.fixture
async def connection(connection, memory, monkeypatch):
    """A connection that has read these figures."""

    async def info(_section):
        return memory

    monkeypatch.setattr(connection, "info", info)
    await connection.memory_bytes()
    return connection


@pytest.fixture
def shares(connection):
    """A megabyte for each publisher."""
    return Shares(connection, SHARE, LIFE_S)


def stored(publisher, count, life_s=LIFE_S):
    """So many outcomes of ten thousand bytes, all told."""
    return [Stored(f"job-{number}", publisher, 10_000 - OVERHEAD_BYTES, life_s) for number in range(count)]


async def test_within_its_share_a_publisher_has_the_full_life(shares):
    """A hundred outcomes that fill the share exactly live as long as any."""
    await shares.fill(stored("alice", 99))
    assert shares.life_s("alice") == LIFE_S
    assert shares.admits("alice", 10_000_000)


async def test_beyond_it_outcomes_live_shorter_and_at_twice_large_ones_are_refused(shares, memory):
    """Their lifetime falls to seconds at one and a half; others feel nothing."""
    await shares.fill(stored("eve", 125))
    assert shares.life_s("eve") == pytest.approx(LIFE_S / 2, rel=0.02)
    await shares.fill(stored("eve", 30))
    assert shares.life_s("eve") == SHORTEST_LIFE_S
    assert shares.admits("eve", SMALL_BYTES + 1)
    memory["used_memory"] = int(0.71 * MAX_MEMORY)
    await shares.fill(stored("eve", 50))
    assert not shares.admits("eve", SMALL_BYTES + 1)
    assert shares.admits("eve", SMALL_BYTES)
    assert shares.life_s("alice") == shares.life_s(None) == LIFE_S


@pytest.mark.parametrize(
    ("usage", "life_s", "admits_large", "admits_small"),
    [
        (0.49, LIFE_S, True, True),
        (0.55, 190, True, True),
        (0.69, 10, True, True),
        (0.84, 10, False, True),
        (0.86, 10, False, False),
    ],
)
async def test_beyond_its_quota_a_publisher_gets_what_redis_can_spare(
    shares, memory, usage, life_s, admits_large, admits_small
):
    """Not even small results can fill Redis, and a modest publisher is never affected."""
    memory["used_memory"] = int(usage * MAX_MEMORY)
    await shares.fill(stored("eve", 300) + stored("alice", 4))
    assert (shares.life_s("eve"), shares.life_s("alice")) == (life_s, LIFE_S)
    assert (shares.admits("eve", SMALL_BYTES + 1), shares.admits("eve", 1000)) == (admits_large, admits_small)
    assert shares.admits("alice", SMALL_BYTES + 1)


async def test_a_shortened_lifetime_is_reported_until_it_is_over(shares, monkeypatch):
    """The log has a line whenever it has halved, not one for each job."""
    with capture_logs() as log:
        for life_s in (LIFE_S, 3000, 2000, 1400, 1300):
            await shares.fill(stored("eve", 2, life_s) + stored("alice", 1))
        await shares.maintain()
        assert shares.lifetimes.shortest_s() == 1300
        later = time.monotonic() + REMEMBERED_S + 1
        monkeypatch.setattr(time, "monotonic", lambda: later)
        await shares.maintain()
    assert shares.lifetimes.shortest_s() == LIFE_S
    assert [(line["event"], line["publisher"], line.get("lifetime_s")) for line in log] == [
        ("store.lifetime_shortened", "eve", 3000),
        ("store.lifetime_shortened", "eve", 1400),
        ("store.lifetime_restored", "eve", None),
    ]


@pytest.mark.parametrize("publishers", [2, 5, 20])
async def test_publishers_cannot_fill_redis_together(shares, memory, publishers):
    """Their shares shrink without a periodic check of the memory, and a small publisher keeps the full lifetime."""
    size, memory["used_memory"] = 2 * SMALL_BYTES, 0
    await shares.maintain()
    await shares.fill(stored("alice", 4))
    for number in range(2 * MAX_MEMORY // size):
        name = f"eve-{number % publishers}"
        if shares.admits(name, size):
            memory["used_memory"] += size
            await shares.fill([Stored(f"job-{number}", name, size, LIFE_S)])
    assert 0.5 < memory["used_memory"] / MAX_MEMORY < 0.8
    assert shares.life_s("alice") == LIFE_S
    assert shares.admits("alice", size)


async def test_admitted_outcomes_count_before_they_are_stored(shares):
    """Otherwise all that a worker holds could be stored at once, and again if Redis refuses it because it is full."""
    admitted = sum(shares.admits("eve", 1_000_000) for _ in range(100))
    assert admitted == 1
    assert shares.life_s("eve") == SHORTEST_LIFE_S


async def test_what_lives_for_seconds_is_freed_and_no_longer_counted(shares, connection, monkeypatch, admin):
    """Redis finds an expired key at random, which takes minutes among many others: each is read again instead."""
    others, count = 5000, 1
    brief = stored("eve", 150, life_s=1)
    async with admin.pipeline(transaction=False) as pipeline:
        for number in range(others):
            pipeline.set(f"other-{number}", b"", ex=600)
        for one in brief:
            pipeline.set(RESULT_KEY_PREFIX + one.job_id, b"x", px=1)
        await pipeline.execute()
    await shares.fill(brief)
    assert shares.life_s("eve") == SHORTEST_LIFE_S
    await shares.maintain()
    assert await admin.dbsize() > others + 100, "nothing is due yet"
    later = time.monotonic() + 2.5
    monkeypatch.setattr(time, "monotonic", lambda: later)
    await shares.maintain()
    assert await admin.dbsize() == others + count
    assert shares.life_s("eve") == LIFE_S


async def test_a_worker_that_ends_leaves_nothing_in_the_bucket(shares, connection, admin):
    """Nobody else would take out what it stored for seconds."""
    await shares.fill(stored("eve", 100) + stored("eve", 100, life_s=SHORTEST_LIFE_S))
    await shares.close()
    level = (await admin.get("heimdall:publisher:eve")).partition(b":")[0]
    assert float(level) == pytest.approx(1_000_000, rel=0.02)


async def test_a_fleet_counts_together_and_the_level_decays(shares, connection, admin):
    """Another worker knows what was stored as soon as it stores; in a lifetime the level falls to 1/e."""
    await shares.fill(stored("eve", 115))
    other = Shares(connection, SHARE, LIFE_S)
    assert other.life_s("eve") == LIFE_S
    await other.fill(stored("eve", 10))
    assert other.life_s("eve") == pytest.approx(LIFE_S / 2, rel=0.02)
    level, at = (await admin.get("heimdall:publisher:eve")).split(b":")
    await admin.set("heimdall:publisher:eve", b"%s:%f" % (level, float(at) - LIFE_S))
    await other.fill(stored("eve", 0))
    await other.fill(stored("eve", 1))
    assert other.life_s("eve") == pytest.approx(LIFE_S, rel=0.02)
    decayed = (await admin.get("heimdall:publisher:eve")).partition(b":")[0]
    assert float(decayed) == pytest.approx(float(level) / math.e + 10_000, rel=0.02)


async def test_without_a_limit_nothing_is_counted(shares, connection, admin):
    """Where Redis has no `maxmemory` nobody is held back, and nothing is asked of it."""
    connection.max_memory = 0
    await shares.fill(stored("eve", 10_000))
    assert shares.life_s("eve") == LIFE_S
    assert shares.admits("eve", 10_000_000)
    assert await admin.keys("heimdall:publisher:*") == []


async def test_a_redis_that_refuses_to_count_costs_nothing_but_the_count(shares, connection, admin):
    """A login without the key's right, or a key that is something else, holds nobody up."""
    await admin.lpush("heimdall:publisher:eve", b"x")
    await shares.fill(stored("eve", 1000))
    assert shares.life_s("eve") == LIFE_S
    assert connection.up


async def test_a_clock_that_was_ahead_stops_no_leak(shares, connection, admin):
    """A worker that was a day ahead left a time at which nothing would have leaked until tomorrow."""
    await admin.set("heimdall:publisher:eve", f"1400000:{time.time() + 86_400}")
    await shares.fill(stored("eve", 1))
    _, at = (await admin.get("heimdall:publisher:eve")).split(b":")
    assert float(at) == pytest.approx(time.time(), abs=60)
