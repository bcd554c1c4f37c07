import asyncio
import time
from datetime import UTC, datetime, timedelta

import pytest

from heimdall.inference.parsing.channels import Fetched
from tests.support.incoming_messages import sigmf_message
from tests.support.waiting import until
from worker.batch import intake
from worker.batch.intake import Intake
from worker.batch.plan import BatchPolicy
from worker.jobs.claim_stores import ClaimStores
from worker.jobs.claims import Claims
from worker.telemetry.metrics import Metrics

MAX_BODY = 100_000


class Session:
    """A fake AMQP session that records the messages it is asked to requeue."""

    def __init__(self):
        self.released = []
        self.lost = asyncio.Event()

    def holds(self, message):
        """Report every message as still unacknowledged."""
        return True

    def release(self, messages):
        """Record released messages."""
        names = [message.message_id for message in messages]
        self.released += names
        return len(names)


class SlowClaims(Claims):
    """A claim-check fetcher whose downloads block until `gate` is set."""

    def __init__(self):
        super().__init__(ClaimStores.of(()), max_bytes=1, memory_bytes=1, timeout_s=1.0)
        self.gate = asyncio.Event()

    async def _fetch(self, delivery, header, downloads, reservation):
        await self.gate.wait()
        await self._memory.reserve(1, reservation)
        return Fetched(b"x")


class Desk:
    """An `Intake` with fake dependencies, which records the jobs that it runs."""

    def __init__(self):
        self.ran = []
        self.metrics = Metrics()
        self.session = Session()
        self.claims = SlowClaims()
        policy = BatchPolicy(4, 0.0, eager=True, max_in_flight=1)
        self.intake = Intake(self.claims, policy, self.run_batch, self.metrics, MAX_BODY)

    async def run_batch(self, jobs, leave):
        """Record the batch."""
        self.ran += [job.job_id for job in jobs]

    def take(self, name, **message):
        """Deliver a job."""
        self.intake.take(self.session, sigmf_message(1, message_id=name, **message))

    def take_claim(self, name):
        """Deliver a job whose body is a claim-check reference."""
        claim = f'{{"url": "s3://iq-data/{name}", "sha256": "{"0" * 64}", "size": 1}}'
        self.take(name, body=b"", headers={"claim": claim})

    def value(self, name):
        """Return the value of a metric."""
        return self.metrics.registry.get_sample_value(name)


@pytest.fixture
async def desk():
    """Create an `Intake` with fake dependencies."""
    made = Desk()
    yield made
    await made.intake.close()


@pytest.mark.parametrize(
    ("stamp", "count", "least_s"), [(None, 0, 0), (timedelta(seconds=-100), 1, 100), (timedelta(days=1), 1, 0)]
)
async def test_queue_age_is_measured_from_the_publish_timestamp(desk, stamp, count, least_s):
    """A job's queue age is the time from its publish timestamp to its delivery.

    The age is never negative, and is unknown if the message has no timestamp.
    """
    desk.take("a", timestamp=None if stamp is None else datetime.now(UTC) + stamp)
    assert desk.value("heimdall_queue_age_seconds_count") == count
    assert least_s <= desk.value("heimdall_queue_age_seconds_sum") < least_s + 50
    assert desk.value("heimdall_deliveries_total") == 1


async def test_drain_waits_for_claim_check_downloads_in_progress(desk):
    """A drain waits for a job whose data is still downloading, although the job has not reached the batcher."""
    running = asyncio.create_task(desk.intake.run())
    desk.take("a")
    desk.take_claim("b")
    draining = asyncio.create_task(desk.intake.drain())
    async with asyncio.timeout(60):
        while desk.ran != ["a"]:
            await asyncio.sleep(0)
        assert not draining.done()
        desk.claims.gate.set()
        await draining
    assert desk.ran == ["a", "b"]
    running.cancel()


async def test_release_method_requeues_jobs_that_are_not_yet_in_a_batch(desk):
    """`release` requeues and counts both waiting jobs and jobs whose data is still downloading."""
    desk.take("a")
    desk.take_claim("b")
    assert desk.intake.waiting == 1
    assert desk.intake.release() == 2
    assert sorted(desk.session.released) == ["a", "b"]
    assert desk.value("heimdall_released_total") == 2


@pytest.mark.parametrize("end", ["run", "released", "lost"])
async def test_downloaded_data_is_freed_when_its_job_is_run_requeued_or_lost(desk, end):
    """A downloaded job frees its memory when it is run, requeued or lost.

    The budget has room for only one download, so the second job can be fetched only if the first has freed its memory.
    """
    desk.claims.gate.set()
    for name in "ab":
        desk.take_claim(name)
        await until(lambda: desk.intake.waiting)
        if end == "run":
            running = asyncio.create_task(desk.intake.run())
            await desk.intake.drain()
            running.cancel()
        elif end == "released":
            desk.intake.release()
        else:
            desk.session.lost.set()
            desk.intake.drop_lost()
    assert (desk.intake.waiting, desk.claims._memory.used) == (0, 0)


async def run_after(desk, monkeypatch, waited_s, jobs):
    """Let jobs arrive at an idle worker, and run them `waited_s` later. Each has a priority and the time left then."""
    now_s, monotonic_s = time.time(), time.monotonic()
    with monkeypatch.context() as clocks:
        clocks.setattr(time, "time", lambda: now_s - waited_s)
        clocks.setattr(time, "monotonic", lambda: monotonic_s - waited_s)
        for number, (priority, left_s) in enumerate(jobs):
            desk.take(f"job-{number}", priority=priority, headers={"deadline_ms": int(1000 * (now_s + left_s))})
    running = asyncio.create_task(desk.intake.run())
    await desk.intake.drain()
    running.cancel()
    assert len(desk.ran) == len(jobs)


@pytest.mark.parametrize("priority", [0, 9], ids=["normal", "urgent"])
@pytest.mark.parametrize(
    ("busy_s", "left_s", "given_up"),
    [(2.0, -30, 6), (3600.0, -30, None), (2.0, -90, None)],
    ids=["busy", "lately idle", "expired in an outage"],
)
async def test_expired_jobs_show_an_overload_only_at_a_busy_worker(monkeypatch, priority, busy_s, left_s, given_up):
    """More workers would not help one that has time to spare, or that was not there when the jobs expired."""
    monkeypatch.setattr(intake, "_BUSY_S", busy_s)
    desk = Desk()
    await run_after(desk, monkeypatch, 60, [(priority, left_s)] * 6 + [(priority, 3600)])
    overload = desk.metrics.lately_given_up.overload()
    assert (overload and overload.given_up) == given_up


async def test_only_urgent_jobs_that_expired_in_the_worker_count_as_shed(desk, monkeypatch):
    """A job that had expired before it arrived may come from a publisher with a wrong clock."""
    await run_after(desk, monkeypatch, 60, [(9, -30), (9, -90), (0, -30), (9, 3600)])
    assert desk.value("heimdall_shed_jobs_total") == 1
