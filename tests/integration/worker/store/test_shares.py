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
    """Return fake Redis memory statistics that leave no spare memory beyond the quotas.

    The statistics are faked because the shared test server has no memory limit.
    """
    return {"maxmemory": MAX_MEMORY, "used_memory": int(0.6 * MAX_MEMORY)}


@pytest.fixture
async def connection(connection, memory, monkeypatch):
    """Return a connection that reports the fake memory statistics."""

    async def info(_section):
        return memory

    monkeypatch.setattr(connection, "info", info)
    await connection.memory_bytes()
    return connection


@pytest.fixture
def shares(connection):
    """Return a quota tracker that allows each publisher one megabyte."""
    return Shares(connection, SHARE, LIFE_S)


def stored(publisher, count, life_s=LIFE_S):
    """Build `count` stored outcomes of 10,000 bytes each, including overhead."""
    return [Stored(f"job-{number}", publisher, 10_000 - OVERHEAD_BYTES, life_s) for number in range(count)]


async def flood(shares, memory, publishers, size):
    """Offer twice as many bytes as Redis can hold, from each publisher in turn, and store what is admitted."""
    for number in range(2 * MAX_MEMORY // size):
        name = publishers[number % len(publishers)]
        if shares.admits(name, size):
            memory["used_memory"] += size
            await shares.fill([Stored(f"job-{number}", name, size, LIFE_S)])


async def test_results_of_a_publisher_within_its_quota_get_the_full_ttl(shares):
    """A publisher that uses 99 % of its quota is not restricted."""
    await shares.fill(stored("alice", 99))
    assert shares.life_s("alice") == LIFE_S
    assert shares.admits("alice", 10_000_000)


async def test_outcome_that_is_its_jobs_only_trace_keeps_its_full_life(shares, memory):
    """One that is also sent as a reply does not."""
    await shares.fill(stored("eve", 200))
    memory["used_memory"] = int(0.65 * MAX_MEMORY)
    await shares.maintain()
    assert shares.life_s("eve") < shares.life_s("eve", has_reply=False) == LIFE_S


@pytest.mark.parametrize(("usage", "is_full"), [(0.81, True), (0.85, False)])
async def test_first_rejections_without_a_reply_keep_their_full_life(shares, memory, usage, is_full):
    """Their publisher would otherwise find nothing. A flood of them must not fill Redis."""
    await shares.fill(stored("eve", 200))
    memory["used_memory"] = int(usage * MAX_MEMORY)
    await shares.maintain()
    assert (shares.life_s("eve", has_reply=False, has_dead_letter=True) == LIFE_S) is is_full


async def test_exceeding_the_quota_shortens_lifetimes_then_rejects_large_results(shares, memory):
    """A publisher that exceeds its quota gets shorter result lifetimes, and then its large results are rejected.

    The lifetime reaches its minimum at 1.5 times the quota, and rejections start at twice the quota. Other publishers
    are not affected.
    """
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
        (0.79, 10, False, True),
        (0.81, 10, False, False),
    ],
)
async def test_publisher_over_its_quota_may_use_spare_redis_memory(
    shares, memory, usage, life_s, admits_large, admits_small
):
    """Restrictions tighten as Redis fills up, but never affect a publisher within its quota."""
    memory["used_memory"] = int(usage * MAX_MEMORY)
    await shares.fill(stored("eve", 300) + stored("alice", 4))
    assert (shares.life_s("eve"), shares.life_s("alice")) == (life_s, LIFE_S)
    assert (shares.admits("eve", SMALL_BYTES + 1), shares.admits("eve", 1000)) == (admits_large, admits_small)
    assert shares.admits("alice", SMALL_BYTES + 1)


async def test_shortened_and_restored_lifetimes_are_logged(shares, monkeypatch):
    """Changes to the lifetime of a publisher's stored results are logged.

    A line is written each time the lifetime halves and when it is restored, not for every job.
    """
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
    """Quotas shrink as Redis fills, even between periodic checks, while a small publisher is unaffected."""
    size, memory["used_memory"] = 2 * SMALL_BYTES, 0
    await shares.maintain()
    await shares.fill(stored("alice", 4))
    await flood(shares, memory, [f"eve-{number}" for number in range(publishers)], size)
    assert 0.5 < memory["used_memory"] / MAX_MEMORY < 0.8
    assert shares.life_s("alice") == LIFE_S
    assert shares.admits("alice", size)


@pytest.mark.parametrize("size", [SMALL_BYTES, 20 * SMALL_BYTES])
@pytest.mark.parametrize(("flooding", "modest_count"), [(["eve"], 90), (["eve", None], 50)])
async def test_flood_does_not_restrict_a_modest_publisher(shares, memory, size, flooding, modest_count):
    """One login counts as two publishers if it sends some of its jobs without `user_id`."""
    memory["used_memory"] = modest_count * 10_000
    await shares.fill(stored("alice", modest_count))
    await flood(shares, memory, flooding, size)
    assert not shares.admits("eve", size)
    assert shares.life_s("alice") == LIFE_S
    assert shares.admits("alice", SMALL_BYTES + 1)


@pytest.mark.parametrize("size", [SMALL_BYTES, 2 * SMALL_BYTES])
@pytest.mark.parametrize("publishers", [1, 5])
async def test_modest_publishers_cannot_fill_the_memory_that_a_flood_leaves(shares, memory, size, publishers):
    """The quotas of modest publishers shrink too, once Redis is over 80 % full."""
    memory["used_memory"] = 0
    await shares.maintain()
    await flood(shares, memory, ["eve"], size)
    await flood(shares, memory, [f"team-{number}" for number in range(publishers)], size)
    # Nothing expires here, and each team may use twice the smallest quota, so each adds up to 2.5 %.
    assert 0.8 < memory["used_memory"] / MAX_MEMORY < 0.93


async def test_quota_is_reserved_before_an_outcome_is_stored(shares):
    """Space in a publisher's Redis quota is reserved before a job's result is stored.

    Without this reservation, all jobs in progress could exceed the quota together.
    """
    admitted = sum(shares.admits("eve", 1_000_000) for _ in range(100))
    assert admitted == 1
    assert shares.life_s("eve") == SHORTEST_LIFE_S


async def test_short_lived_outcomes_are_freed_and_no_longer_counted(shares, connection, monkeypatch, admin):
    """When results with a shortened lifetime expire, they are freed and no longer count against the quota.

    Redis frees expired keys lazily, so the worker reads each one to free it promptly.
    """
    others, count = 5000, 1
    brief = stored("eve", 150, life_s=1)
    async with admin.pipeline(transaction=False) as pipeline:
        for number in range(others):
            pipeline.set(f"other-{number}", b"", ex=600)
        for outcome in brief:
            pipeline.set(RESULT_KEY_PREFIX + outcome.job_id, b"x", px=1)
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


async def test_stopping_worker_releases_the_quota_of_short_lived_outcomes(shares, connection, admin):
    """On shutdown, a worker subtracts its short-lived outcomes from the publisher's usage.

    No other worker would subtract them when they expire.
    """
    await shares.fill(stored("eve", 100) + stored("eve", 100, life_s=SHORTEST_LIFE_S))
    await shares.close()
    level = (await admin.get("heimdall:publisher:eve")).partition(b":")[0]
    assert float(level) == pytest.approx(1_000_000, rel=0.02)


async def test_usage_is_shared_between_workers_and_decays(shares, connection, admin):
    """When a worker stores an outcome, it learns the publisher's total usage across all workers.

    The recorded usage decays exponentially, with the result lifetime as the time constant.
    """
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


async def test_quotas_are_off_without_a_redis_memory_limit(shares, connection, admin):
    """Without `maxmemory`, no publisher is restricted and no usage is recorded."""
    connection.max_memory = 0
    await shares.fill(stored("eve", 10_000))
    assert shares.life_s("eve") == LIFE_S
    assert shares.admits("eve", 10_000_000)
    assert await admin.keys("heimdall:publisher:*") == []


async def test_failure_to_record_usage_does_not_block_jobs(shares, connection, admin):
    """If the usage key cannot be updated, the publisher is unrestricted and the store stays up."""
    await admin.lpush("heimdall:publisher:eve", b"x")
    await shares.fill(stored("eve", 1000))
    assert shares.life_s("eve") == LIFE_S
    assert connection.up


async def test_future_timestamp_does_not_stop_usage_from_decaying(shares, connection, admin):
    """A timestamp written by a worker whose clock was a day ahead is reset to the current time."""
    await admin.set("heimdall:publisher:eve", f"1400000:{time.time() + 86_400}")
    await shares.fill(stored("eve", 1))
    _, at = (await admin.get("heimdall:publisher:eve")).split(b":")
    assert float(at) == pytest.approx(time.time(), abs=60)
