"""Overload, a slow worker and slow links, on real servers. The tests check what happens, and not how fast."""

import asyncio
import json
import logging
import time

import aio_pika
import numpy as np
import pytest
from typer.testing import CliRunner

import heimdall
from heimdall.amqp import watched
from heimdall.doctor.finding import Part, State
from heimdall.doctor.round_trip import examine_round_trip
from heimdall.steps import queue
from heimdall.store.client import connect
from tests.chaos.passages import through
from tests.support.gateways import running_gateway
from tests.support.models import metadata, tone
from tests.support.services import running_service
from tests.support.station import PATIENCE_S, Station, publisher
from tests.support.waiting import until
from tests.unit.client.fakes import capture, fake_worker, result
from worker.batch.executor import Executor
from worker.commands.top.cli import app as top
from worker.operate import peers, standing
from worker.store.fleet import FleetBoard

QUEUE = "heimdall.inference"


@pytest.fixture
def model_gate(monkeypatch):
    """Let inference wait while the returned event is clear."""
    infer, gate = Executor.infer, asyncio.Event()

    async def gated(executor, *arguments):
        await gate.wait()
        await infer(executor, *arguments)

    monkeypatch.setattr(Executor, "infer", gated)
    return gate


def of_size(size):
    """Return a capture of about so many bytes."""
    return heimdall.Capture(samples=np.ones((1, size // 8), np.complex64), sample_rate=50e3)


async def test_jobs_that_expire_behind_others_are_counted_and_not_computed(own_station, model_gate):
    """The job without a deadline is computed, although it has waited just as long."""
    urgent = {"priority": 9}
    async with running_service(own_station, max_batch_size=1) as worker, publisher(own_station.amqp_url) as jobs:
        for number in range(4):
            await jobs.publish(tone(number), properties=urgent)
        await until(lambda: worker.service._intake.in_flight == 4)
        deadline_s = time.time() + 1
        late = await jobs.publish(tone(4), properties=urgent, headers={"deadline_ms": round(1000 * deadline_s)})
        patient = await jobs.publish(tone(5), properties=urgent)
        await until(lambda: worker.service._intake.waiting == 2)
        has_arrived_in_time = time.time() < deadline_s
        await until(lambda: time.time() > deadline_s + 0.01)
        model_gate.set()
        await jobs.until(lambda: jobs.replies.get(late) and jobs.replies.get(patient))

        await until(lambda: _is(worker.metric("heimdall_samples_total"), 5))
        assert 'heimdall_errors_total{code="expired"} 1.0' in await worker.get("/metrics")
        assert await worker.metric("heimdall_shed_jobs_total") >= has_arrived_in_time


async def _is(measuring, value):
    return await measuring == value


async def test_slow_worker_leaves_the_jobs_to_another_and_returns(own_station, model_gate, monkeypatch):
    """It stays ready meanwhile, and says why it stands aside. The other worker is a report and a plain consumer."""
    monkeypatch.setattr(peers, "_INTERVAL_S", 0.05)
    monkeypatch.setattr(standing, "_FIRST_PAUSE_S", 3600)
    monkeypatch.setattr(standing, "_MARGIN_S", 0.01)
    store, report, taken = connect(own_station.redis_url, PATIENCE_S), [b"0.0"], asyncio.Queue()
    board = FleetBoard(store, f"queue:{QUEUE}")
    observe = standing.Standing.observe
    # Two processes that join at once may miss each other in one round, after which the worker would rightly return.
    monkeypatch.setattr(standing.Standing, "observe", lambda *known: known[-1] and observe(*known))

    async def keep_reporting():
        while await board.exchange_reports(report[0]):
            await asyncio.sleep(0.1)

    async def stands_aside():
        await jobs.publish(tone())
        await asyncio.sleep(0.05)
        return worker.logged("consumer.stands_aside")

    reporting = asyncio.create_task(keep_reporting())
    async with (
        running_service(own_station, cache_enabled=False) as worker,
        publisher(own_station.amqp_url) as jobs,
        await aio_pika.connect(own_station.amqp_url) as other,
    ):
        await until(stands_aside)
        await until(lambda: worker.logged("consumer.stopped"))
        assert not await worker.problems()
        once = ["--once", "--interval", "0.2", "--url", own_station.amqp_url]
        shown = await asyncio.to_thread(CliRunner().invoke, top, once)
        assert (shown.exit_code, "it is slow" in shown.stdout) == (0, True)  # Health checks rely on the exit code.
        view = json.loads((await asyncio.to_thread(CliRunner().invoke, top, [*once, "--json"])).stdout)
        assert [slow["worker"] for slow in view["slow"]] == [view["workers"][0]["worker"]]
        model_gate.set()
        await until(lambda: len(worker.logged("consumer.started")) == 2)
        alone = await jobs.publish(tone())
        await jobs.until(lambda: jobs.replies.get(alone))

        await (await (await other.channel()).get_queue(QUEUE)).consume(taken.put, no_ack=True)
        for number in range(6):
            await jobs.publish(tone(number))
        await until(lambda: taken.qsize() == 6)
        assert await worker.metric("heimdall_standing_aside") == 1

        report[0] = b"3600"
        await until(lambda: len(worker.logged("consumer.started")) == 3)
        shared = [await jobs.publish(tone(number)) for number in range(6)]
        await jobs.until(lambda: any(map(jobs.replies.get, shared)))
    reporting.cancel()
    await store.close()


async def test_late_replies_stop_the_repeats(amqp_url, monkeypatch):
    """A lost reply is made good, until replies that come too late show that the workers are overloaded."""
    monkeypatch.setattr("heimdall.amqp.retry_budget._PER_SECOND", 0.0)
    monkeypatch.setattr("heimdall.amqp.retry_budget._CALM_S", 3600.0)
    monkeypatch.setattr("heimdall.amqp.rpc._FIRST_ATTEMPT", 0.001)
    async with fake_worker(amqp_url) as worker, heimdall.HeimdallClient(amqp_url) as client:
        worker.answer = lambda message: result(message.message_id) if len(worker.jobs) >= 2 else None
        await client.locate(capture(), timeout=PATIENCE_S)
        worker.answer = lambda _: None
        for _ in range(17):
            client._asker.on_reply("of a call that has timed out", None)
        with pytest.raises(heimdall.LocalizationTimeout, match="published once"):
            await client.locate(capture(), timeout=0.5)


@pytest.mark.slow
async def test_backlog_is_published_once_over_a_link_that_needs_longer_than_the_patience(amqp_url, caplog):
    """The time that a job waits behind the client's own jobs does not count, and no library warns."""
    async with fake_worker(amqp_url) as worker:
        with through(amqp_url) as (link, url):
            async with heimdall.HeimdallClient(url) as client:
                link.bytes_per_s = 100_000
                await client.publish_many([of_size(20_000)] * 40, patience_s=5)
        await until(lambda: len(worker.jobs) >= 40)
    assert len(worker.jobs) == 40
    assert not [record for record in caplog.records if record.levelno >= logging.WARNING]


@pytest.mark.slow
async def test_timeout_says_that_the_link_is_slow_and_ends_the_upload(amqp_url, caplog):
    """The broker is not blamed for an upload that is still going on, and the next call does not wait behind it."""
    async with fake_worker(amqp_url) as worker:
        worker.answer = lambda message: result(message.message_id)
        with through(amqp_url) as (link, url):
            async with heimdall.HeimdallClient(url) as client:
                link.bytes_per_s = 500_000
                with pytest.raises(heimdall.LocalizationTimeout, match="the link to the broker is slow"):
                    await client.locate(of_size(15_000_000), timeout=8)
                await client.locate(capture(), timeout=PATIENCE_S)
    assert len(worker.jobs) == 1
    assert not [record for record in caplog.records if record.levelno >= logging.WARNING]


async def test_frozen_worker_is_soon_no_reason_to_stand_aside(own_station):
    """Its last report ends long before those that are only added up."""
    store = connect(own_station.redis_url, PATIENCE_S)
    frozen, other = (FleetBoard(store, "queue:frozen", peers.REPORT_TTL_S) for _ in range(2))
    await frozen.exchange_reports(b"0.01")
    assert await store.execute("TTL", f"{frozen._prefix}report:{frozen._process}") <= 2

    async def is_alone():
        return await other.exchange_reports(b"0.5") == [b"0.5"]

    await until(is_alone)
    await store.close()


async def test_library_has_the_watchdog_that_the_client_turns_off(amqp_url):
    """If aiormq renamed it, an upload of over 40 s would lose its connection again."""
    async with await aio_pika.connect(amqp_url) as connection:
        assert hasattr(connection.transport.connection, watched._LIBRARY_LIMIT)


async def test_first_publish_keeps_its_connection_if_the_routing_check_is_late(amqp_url, monkeypatch, caplog):
    """The check is given up while the broker's answer is on its way."""
    monkeypatch.setattr("heimdall.amqp.channel._ASKING_S", 0.15)
    async with fake_worker(amqp_url):
        with through(amqp_url) as (link, url):
            async with heimdall.HeimdallClient(url) as client:
                link.delay_s, first = 0.05, await client._connection.linked()
                for _ in range(2):
                    await client.publish(capture())
                assert await client._connection.linked() is first
    assert not [record for record in caplog.records if record.levelno >= logging.WARNING]


@pytest.mark.parametrize(("per_job", "state"), [(0, State.WELL), (100, State.NOTE)])
async def test_doctor_remarks_on_round_trips_that_break_the_promise(per_job, state):
    """What counts is their sum over one job."""
    finding = await examine_round_trip(Part("Redis"), lambda: asyncio.sleep(0.005), per_job=per_job)
    assert finding.state is state


async def test_time_for_encoding_a_job_does_not_bring_its_deadline_forward(amqp_url, monkeypatch):
    """Otherwise, an overloaded worker's `expired` would reach the caller before its timeout."""
    make_job, encoded_at = queue.make_job, []

    def make_slowly(*arguments, **options):
        time.sleep(0.01)
        encoded_at.append(time.time())
        return make_job(*arguments, **options)

    monkeypatch.setattr(queue, "make_job", make_slowly)
    async with fake_worker(amqp_url) as worker, heimdall.HeimdallClient(amqp_url) as client:
        await client.locate(capture(), timeout=50)
    assert worker.jobs[0].headers["deadline_ms"] >= int(1000 * (encoded_at[0] + 50))


async def test_gateway_names_the_caller_and_sets_a_deadline_only_on_request(amqp_url, redis_url, teller):
    """Without `expire`, a caller can still fetch the result after a timeout."""
    parts = {"metadata": json.dumps(metadata()).encode(), "dataset": tone()}
    with running_gateway(Station(amqp_url, redis_url, "")) as gateway:
        async with fake_worker(amqp_url) as worker, gateway.client() as http:
            before_s = time.time()
            for query in ("", "?expire=true&timeout_s=50"):
                answer = await http.post(f"/predict{query}", files=parts)
                assert answer.status_code == 200, answer.text
    plain, expiring = (job.headers for job in worker.jobs)
    assert "deadline_ms" not in plain
    assert before_s + 49 < expiring["deadline_ms"] / 1000 < time.time() + 50
    assert plain["heimdall-caller"] == expiring["heimdall-caller"]


@pytest.mark.slow
async def test_gateway_receives_a_body_for_as_long_as_it_makes_progress(amqp_url, redis_url, teller):
    """The upload takes longer than the time limit for receiving."""

    async def slowly():
        yield b'{"sample_rate": 50000, "iq_data": [[1, 0]]'
        for _ in range(12):
            await asyncio.sleep(0.3)
            yield b" " * 300_000
        yield b"}"

    with running_gateway(Station(amqp_url, redis_url, ""), "--receive-timeout", "3") as gateway:
        async with fake_worker(amqp_url), gateway.client() as http:
            answer = await http.post("/predict", content=slowly(), headers={"Content-Type": "application/json"})
    assert answer.status_code == 200, answer.text
