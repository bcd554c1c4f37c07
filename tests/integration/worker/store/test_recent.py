"""Tests of writing and reading the index of recent results, on a real Redis."""

import asyncio
import json
import re
from datetime import UTC, datetime, timedelta
from uuid import uuid4

import pytest
from redis.asyncio import Redis
from structlog.testing import capture_logs

from heimdall import CaptureError, Outcomes
from heimdall.client.outcomes import StoreUnreachable
from heimdall.infra.redis import listing
from heimdall.infra.redis.listing import Selection, read_page
from heimdall_apps.cli.commands.doctor.service.store import examine_store
from heimdall_apps.cli.console.finding import State
from tests.support.fake_worker import result
from tests.support.secured import USERS_ACL
from tests.support.waiting import until
from worker.config import Settings
from worker.store.outcomes import OutcomeStore
from worker.store.recent import Listed, RecentIndex, index_bytes

INDEX = "heimdall:recent:{1}:"


async def store(connection, *results):
    """Store and list results, each given as job id, publisher, session and lifetime."""
    bodies = [
        (
            job_id,
            result(job_id).model_copy(update={"publisher": user, "session_id": session}).model_dump_json().encode(),
        )
        for job_id, user, session, _ in results
    ]
    await OutcomeStore(connection, 60).save(bodies, [life_s for *_, life_s in results])
    await RecentIndex(connection).write([Listed(*each) for each in results])


async def listed(connection, limit=100, **selection):
    """Return the job ids of one page, and the cursor of the next."""
    page = await read_page(connection.commands, Selection(**selection), limit)
    return [job_id for job_id, _ in page.results], page.before_us


async def test_results_are_listed_by_publisher_and_session(connection):
    """The newest come first. Names that would run together in a key are kept apart."""
    await store(connection, ("1", "a", "b:c", 60), ("2", "a:b", "c", 60), ("3", None, "c", 60), ("4", "a", None, 60))
    assert await listed(connection) == (["4", "3", "2", "1"], None)
    assert await listed(connection, publisher="a") == (["4", "1"], None)
    assert await listed(connection, session_id="c") == (["3", "2"], None)
    assert await listed(connection, 1, publisher="a", session_id="b:c") == (["1"], None)


async def test_pages_neither_repeat_nor_skip_while_results_arrive(connection):
    """Also results of one batch, which are stored at the same instant, are divided exactly."""
    await store(connection, *[(str(number), "a", "s", 60) for number in range(70)])
    first, cursor = await listed(connection, 30)
    await store(connection, ("late", "a", "s", 60))
    second, end = await listed(connection, 40, before_us=cursor)
    assert (first + second, end) == ([str(number) for number in reversed(range(70))], None)


async def test_python_lists_across_pages_and_since_a_time(connection, redis_url, monkeypatch):
    """A page that ends at its size is followed by the next, until the limit is reached."""
    monkeypatch.setattr(listing, "_PAGE_BYTES", 1)
    await store(connection, *[(f"old-{number}", "a", "s", 60) for number in range(60)])
    between = datetime.now(UTC)
    await store(connection, ("new", "a", "t", 60))
    assert len((await listed(connection))[0]) == 25
    async with Outcomes(redis_url) as outcomes:
        for since in (between, between.isoformat()):
            assert [each.job_id for each in await outcomes.recent(since=since)] == ["new"]
        for age in (timedelta(hours=1), "10min"):
            assert len(await outcomes.recent(since=age, limit=None)) == 61
        assert await outcomes.recent(since="0s") == []
        assert [each.job_id for each in await outcomes.recent(session_id="s", limit=55)][::54] == ["old-59", "old-5"]
        with pytest.raises(CaptureError, match="neither a time"):
            await outcomes.recent(since="yesterday")
        with pytest.raises(CaptureError, match="at least 1"):
            await outcomes.recent(limit=0)


async def test_entry_never_shows_another_outcome_under_its_id(connection, admin):
    """An id that has expired may be used again, by another user or for a job that fails."""
    await store(connection, *[(job_id, "a", "s", 60) for job_id in ("kept", "reused", "failed", "junk", "gone")])
    await admin.set("heimdall:result:reused", json.dumps({"publisher": "b", "session_id": "s"}))
    await admin.set("heimdall:result:failed", json.dumps({"publisher": "a", "code": "internal"}))
    await admin.set("heimdall:result:junk", "{")
    await admin.delete("heimdall:result:gone")
    assert await listed(connection, 1, publisher="a") == (["kept"], None)


async def test_entries_expire_with_their_outcomes(connection, admin):
    """An entry that is due leaves all its lists, and no key outlives its longest-lived result."""
    await store(connection, ("long", "a", "s", 500))
    await store(connection, ("brief", "a", "t/é", 50))
    assert 50 < await admin.ttl(f"{INDEX}all") <= 500
    assert 0 < await admin.ttl(f"{INDEX}session:t/é") <= 50
    ((entry, due_us),) = await admin.zrange(f"{INDEX}expiry", 0, 0, withscores=True)
    await admin.zadd(f"{INDEX}expiry", {entry: due_us - 50e6})
    await RecentIndex(connection).write([])
    keys = await admin.keys(f"{INDEX}*")
    assert [await admin.zcard(key) for key in keys] == [1] * 5
    assert await admin.zrange(f"{INDEX}all", 0, -1) == [b"long"]


async def test_index_that_cannot_be_written_is_logged_once(connection, admin):
    """The caller gets no error, and Redis does not count as down."""
    await admin.set(f"{INDEX}all", "not a sorted set")
    index = RecentIndex(connection)
    with capture_logs() as logs:
        for job_id in "ab":
            await index.add([Listed(job_id, None, None, 60)])
    assert ([entry["event"] for entry in logs], connection.up) == (["store.unlisted"], True)


async def test_result_is_listed_before_the_probe_has_seen_redis_recover(connection, admin):
    """A retry can store a result while the connection still counts as down."""
    connection._down.set()
    await RecentIndex(connection).add([Listed("early", None, None, 60)])
    assert await admin.zrange(f"{INDEX}all", 0, -1) == [b"early"]


@pytest.mark.parametrize("step", ["run", "close"])
async def test_refused_entries_are_listed_later_and_in_order(connection, admin, step):
    """That happens in the background, and at shutdown. A result that has expired meanwhile is left out."""
    await admin.set(f"{INDEX}all", "not a sorted set")
    index, job_ids = RecentIndex(connection), [str(number) for number in range(1200)]
    await index.add([Listed("expired", None, None, 0), *(Listed(job_id, None, None, 60) for job_id in job_ids)])
    await index.close()
    await admin.delete(f"{INDEX}all")
    retrying = asyncio.create_task(getattr(index, step)())
    await until(lambda: not index._waiting)
    retrying.cancel()
    assert await admin.zrange(f"{INDEX}all", 0, -1) == [job_id.encode() for job_id in job_ids]


@pytest.mark.parametrize(
    ("publisher", "session"),
    [(None, None), ("client", None), ("client", "van"), ("client", "{}"), ("c", "s" * 90 + "{}")],
)
async def test_estimate_of_an_entrys_memory_is_close(connection, admin, publisher, session):
    """Quotas count this estimate. With `{}`, each result has a session of its own."""
    results = [Listed(str(uuid4()), publisher, session and session.format(number), 60) for number in range(3000)]
    await RecentIndex(connection).write(results)
    usages = admin.pipeline(transaction=False)
    for key in await admin.keys(f"{INDEX}*"):
        usages.memory_usage(key, samples=0)
    estimate = sum(index_bytes(*result[:3]) for result in results)
    assert 0.9 < estimate / sum(await usages.execute()) < 1.6


async def test_doctor_says_if_the_index_cannot_be_written_or_read(start_redis):
    """The ACL is that of a worker before the index existed. It is a remark, because jobs still succeed."""
    url = start_redis().url
    rules = re.search(r"^user worker on \S+ (.*) \(\+evalsha .*$", USERS_ACL.read_text("utf-8"), re.MULTILINE)[1]
    async with Redis.from_url(url) as admin:
        await admin.execute_command("ACL", "SETUSER", "w", "on", ">pw", *rules.split())
    url = url.replace("//", "//w:pw@")
    findings = [finding async for finding in examine_store(Settings(redis_url=url))]
    (finding,) = [finding for finding in findings if "recent results" in str(finding)]
    assert (finding.state, "users.acl" in str(finding)) == (State.NOTE, True)
    async with Outcomes(url) as outcomes:
        with pytest.raises(StoreUnreachable, match="to list results, grant"):
            await outcomes.recent()
