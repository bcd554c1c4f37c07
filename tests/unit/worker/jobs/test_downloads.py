"""Tests of fetching lists of files from S3 while the store is slow or faulty, or memory is short."""

import asyncio
import io
import json
from threading import Barrier

import numpy as np
import pytest

from tests.support.incoming_messages import Message
from tests.support.models import metadata
from tests.support.runs import delivered
from tests.support.scripted_store import Reply, scripted_store, use_only
from tests.support.waiting import PATIENCE_S, until, wait_until
from worker.jobs.claim_stores import ClaimStores
from worker.jobs.claims import FETCHES_AT_ONCE, Claims

FILE = bytes(800)
MEMORY_BYTES = 1_000_000


class Session:
    """An AMQP session that holds every message."""

    def __init__(self):
        self.lost = asyncio.Event()

    def holds(self, _):
        """Report the message as unacknowledged."""
        return True


class Desk:
    """Hands jobs to a fetcher, and collects them by their id as they come back."""

    def __init__(self, timeout_s=10 * PATIENCE_S):
        stores = ClaimStores.of(["s3://jobs"], ["s3://jobs"])
        self.claims = Claims(stores, max_bytes=MEMORY_BYTES, memory_bytes=MEMORY_BYTES, timeout_s=timeout_s)
        self.done = {}

    def take(self, name, files):
        """Begin to fetch a job."""
        headers = {"claim": json.dumps(files), "sigmf": json.dumps(metadata(len(files)))}
        delivery = delivered(Message(body=b"", headers=headers, message_id=name), Session())
        self.claims.take(delivery, lambda fetched: self.done.update({name: fetched}))

    async def fetched(self, name, files):
        """Fetch a job, and return it."""
        self.take(name, files)
        return await until(lambda: self.done.get(name))


@pytest.fixture
def store(monkeypatch, tmp_path):
    """Run a store, and point the environment at it."""
    with scripted_store() as it:
        use_only(monkeypatch, tmp_path, it.env)
        yield it


@pytest.fixture(params=["digests", "urls"])
def stored(request, store):
    """Return a function that stores a job's files and returns their claims: with digests, or as URLs alone."""

    def claims(name, contents, script=None):
        files = [store.claim(f"s3://jobs/{name}/{index}", content, script) for index, content in enumerate(contents)]
        return files if request.param == "digests" else [{"url": file["url"]} for file in files]

    return claims


async def test_files_of_many_jobs_are_requested_together_and_once(store, stored):
    """The store answers only when ten jobs have asked for all of their files. At 50 ms, that makes 200 jobs/s."""
    everybody, desk = Barrier(10 * 7, timeout=PATIENCE_S), Desk()

    def together(reply):
        everybody.wait()
        reply.usual()

    for job in range(10):
        desk.take(f"job-{job}", stored(job, [FILE] * 7, together))
    await desk.claims.drain()
    assert [len(job.dataset) for job in desk.done.values()] == [7 * len(FILE)] * 10
    assert len(store.requests) == 10 * 7


async def test_timeout_names_the_slow_file_and_ends_its_download(store, stored):
    """The job's memory is free again, and its time with the store is known."""
    desk = Desk(timeout_s=2.0)
    job = await desk.fetched("job", [*stored("quick", [FILE] * 3), *stored("slow", [FILE], Reply.stall)])
    assert job.error.code == "claim_unavailable"
    assert job.error.detail.startswith("s3://jobs/slow/0 did not arrive within 2 s")
    await until(lambda: store.hung_up == ["s3://jobs/slow/0"])
    assert (desk.claims._memory.used, job.fetch_time is not None) == (0, True)


async def test_failure_of_one_file_ends_the_other_downloads(store):
    """A wrong digest fails the job at once, even that of a file which is too short to be used."""
    slow = store.claim("s3://jobs/slow", FILE, Reply.stall)

    def after_the_slow_one(reply):
        wait_until(lambda: len(store.requests) == 2)
        reply.usual()

    wrong = store.claim("s3://jobs/wrong", b"", after_the_slow_one) | {"sha256": "0" * 64}
    assert (await Desk().fetched("job", [slow, wrong])).error.code == "claim_mismatch"
    await until(lambda: store.hung_up == ["s3://jobs/slow"])


async def test_healthy_job_passes_any_number_of_stalled_ones(store, stored):
    """More jobs stall than may have their turn at once. They too succeed when their files arrive."""
    desk, stalled = Desk(), 2 * FETCHES_AT_ONCE + 1
    for job in range(stalled):
        desk.take(f"slow-{job}", stored(f"slow-{job}", [FILE] * 2, Reply.stall))
    await desk.fetched("healthy", stored("healthy", [FILE] * 2))
    assert list(desk.done) == ["healthy"]
    store.go_on.set()
    await desk.claims.drain()
    assert [job.error for job in desk.done.values()] == [None] * (stalled + 1)


async def test_jobs_reserve_their_own_size_and_small_ones_pass(store, stored):
    """Three jobs of a quarter of the memory are held together. A fourth waits, but a small one behind it does not."""
    desk, quarter = Desk(), [bytes(MEMORY_BYTES // 8)] * 2
    held = [await desk.fetched(f"large-{job}", stored(job, quarter)) for job in range(3)]
    assert desk.claims._memory.used == 3 * MEMORY_BYTES // 4
    desk.take("fourth", stored("fourth", quarter))
    await until(lambda: desk.claims._memory._large._waiting)
    await desk.fetched("small", stored("small", [FILE] * 2))
    assert "fourth" not in desk.done
    desk.claims.forget(held[:1])
    assert (await until(lambda: desk.done.get("fourth"))).error is None


async def test_job_that_needs_all_memory_is_not_starved(store, stored):
    """Once it is first among the large jobs, small ones that come later wait for it."""
    desk = Desk()
    early = await desk.fetched("early", stored("early", [FILE]))
    desk.take("whole", stored("whole", [bytes(MEMORY_BYTES)]))
    await until(lambda: desk.claims._memory._all._waiting)
    desk.take("late", stored("late", [FILE]))
    desk.claims.forget([early])
    desk.claims.forget([await until(lambda: desk.done.get("whole"))])
    await desk.claims.drain()
    assert list(desk.done) == ["early", "whole", "late"]


async def test_request_is_not_kept_open_during_a_long_wait_for_memory(store, monkeypatch):
    """It is repeated when there is room."""
    monkeypatch.setattr("worker.jobs.claims.OPEN_WAIT_S", 0.0)
    desk = Desk()
    first = await desk.fetched("first", [store.claim("s3://jobs/first", bytes(MEMORY_BYTES))])
    desk.take("second", [{"url": store.claim("s3://jobs/second", FILE, Reply.stall)["url"]}])
    await until(lambda: store.hung_up)
    store.go_on.set()
    desk.claims.forget([first])
    assert (await until(lambda: desk.done.get("second"))).dataset == FILE


async def test_converted_files_reserve_what_they_grow_to(stored):
    """All of it is released with the job."""
    np.save(pairs := io.BytesIO(), np.zeros((10_000, 2), "<i2"))
    desk = Desk()
    job = await desk.fetched("job", stored("job", [pairs.getvalue(), bytes(80_000)]))
    assert desk.claims._memory.used == len(job.dataset) == 160_000
    desk.claims.forget([job])
    assert desk.claims._memory.used == 0


async def test_empty_file_costs_only_its_receiver(stored):
    """Its claim may have the size 0."""
    job = await Desk().fetched("job", stored("job", [FILE, b"", FILE, FILE]))
    assert [(receiver, fault.detail) for receiver, fault in job.fetched.absent] == [
        ("rx1", "s3://jobs/job/1 has no samples")
    ]


@pytest.mark.parametrize(
    ("script", "code"),
    [
        (lambda reply: reply.refuse(404, "NoSuchKey"), None),
        (lambda reply: reply.refuse(403, "AccessDenied"), None),
        (lambda reply: reply.refuse(404, "NoSuchBucket"), "claim_missing"),
        (lambda reply: reply.refuse(403, "SignatureDoesNotMatch"), "claim_unavailable"),
        (lambda reply: reply.answer(404, b"no such route"), "claim_unavailable"),
        (lambda reply: reply.answer(403, b""), "claim_unavailable"),
    ],
)
async def test_only_s3_itself_can_say_that_a_file_is_missing(stored, script, code):
    """Any other refusal fails the job, because a later attempt may get the file."""
    job = await Desk().fetched("job", [*stored("whole", [FILE] * 3), *stored("refused", [FILE], script)])
    assert (job.error and job.error.code) == code


@pytest.mark.parametrize(
    ("files", "detail"),
    [
        ([{"url": "s3://jobs/x", "size": 1}], "headers/claim/0: give both size and sha256, or neither"),
        ([], "headers/claim: the list is empty: give one claim for each channel"),
    ],
)
async def test_invalid_list_is_told_only_its_own_fault(files, detail):
    """The message does not also say that a list is not a single claim."""
    assert (await Desk().fetched("job", files)).error.detail == detail
