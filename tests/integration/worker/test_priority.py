"""Urgent jobs overtake normal ones on real servers. The tests check the order of answers, not their times."""

import asyncio
import json
from itertools import count

import aio_pika
import pytest
from typer.testing import CliRunner

import heimdall
from heimdall_apps.cli.commands.doctor.service.host import older
from heimdall_apps.cli.main import app
from heimdall_apps.stack.broker_release import priority_note
from tests.support.fake_worker import capture, fake_worker
from tests.support.gateways import running_gateway
from tests.support.models import metadata, tone
from tests.support.services import running_service
from tests.support.station import PATIENCE_S, Station, command, publisher
from tests.support.waiting import until
from worker.batch.executor import Executor

SCENE = "examples/scene.sigmf-meta"
URGENT = {"priority": 9}


@pytest.fixture
def slow_model(monkeypatch):
    """Let each ONNX run take 20 ms without using the CPU, so that jobs queue up in the worker."""
    infer = Executor.infer
    locks = {}

    async def slowly(executor, *arguments):
        async with locks.setdefault(executor, asyncio.Lock()):
            await asyncio.sleep(0.02)
        return await infer(executor, *arguments)

    monkeypatch.setattr(Executor, "infer", slowly)


async def answered_before(jobs, backlog, urgent):
    """Return how many jobs of a backlog were answered before the urgent one."""
    await jobs.until(lambda: all(jobs.replies.get(job) for job in [*backlog, urgent]))
    return list(jobs.replies).index(urgent)


@pytest.mark.usefixtures("slow_model")
@pytest.mark.parametrize("window", [{}, {"max_wait_ms": 1}])
async def test_urgent_job_overtakes_the_jobs_that_a_worker_holds(own_station, window):
    """This needs nothing of the broker, so it also holds on RabbitMQ 3."""
    async with (
        running_service(own_station, max_batch_size=2, **window) as worker,
        publisher(own_station.amqp_url) as jobs,
    ):
        await command(jobs, command="drain")
        backlog = [await jobs.publish(tone(number)) for number in range(80)]
        urgent = await jobs.publish(tone(80), properties=URGENT)
        await command(jobs, command="resume")
        assert await answered_before(jobs, backlog, urgent) < 40
        await until(lambda: _counts(worker, 'heimdall_priority_job_seconds_count{priority="urgent"} 1.0'))
        await until(lambda: _counts(worker, 'heimdall_priority_job_seconds_count{priority="normal"} 80.0'))


async def _counts(worker, line):
    return line in await worker.get("/metrics")


async def has_priorities(amqp_url):
    """Return whether the broker is RabbitMQ 4 or later."""
    async with await aio_pika.connect(amqp_url) as connection:
        return not older(connection.transport.connection.server_properties["version"], "4")


async def test_users_are_told_if_the_broker_has_no_priorities(own_station):
    """`up`, `make load` and `doctor` say so on RabbitMQ 3, and only there."""
    is_missing = not await has_priorities(own_station.amqp_url)
    assert ("only in RabbitMQ 4" in (await priority_note(own_station.amqp_url) or "")) == is_missing
    environment = {"HEIMDALL_AMQP_URL": own_station.amqp_url}
    ran = await asyncio.to_thread(CliRunner().invoke, app, ["doctor", "--only", "rabbitmq", "--json"], env=environment)
    assert ran.exit_code == 0, ran.output
    assert ("only in RabbitMQ 4" in ran.stdout) == is_missing


@pytest.mark.usefixtures("slow_model")
async def test_urgent_job_overtakes_the_backlog_in_the_queue(own_station):
    """The backlog is ten times as long as the worker's prefetch."""
    if not await has_priorities(own_station.amqp_url):
        pytest.skip("quorum queues have priorities from RabbitMQ 4.0")
    async with (
        running_service(own_station, max_batch_size=2, prefetch_count=8),
        publisher(own_station.amqp_url) as jobs,
    ):
        await command(jobs, command="drain")
        backlog = [await jobs.publish(tone(number)) for number in range(80)]
        urgent = await jobs.publish(tone(80), properties=URGENT)
        await command(jobs, command="resume")
        assert await answered_before(jobs, backlog, urgent) < 20


@pytest.mark.usefixtures("slow_model")
async def test_normal_jobs_finish_under_a_flood_of_urgent_ones(own_station):
    """Forty callers send their next urgent job as soon as they have an answer, until the normal jobs are done."""
    numbers = count()
    async with running_service(own_station, max_batch_size=2), publisher(own_station.amqp_url) as jobs:

        async def flood():
            while True:
                await jobs.locate(tone(next(numbers)), properties=URGENT)

        callers = [asyncio.create_task(flood()) for _ in range(40)]
        try:
            await until(lambda: len(jobs.events) > 10)
            normal = [await jobs.publish(tone(next(numbers))) for _ in range(20)]
            await jobs.until(lambda: all(jobs.replies.get(job) for job in normal))
            assert not any(caller.done() for caller in callers)
        finally:
            for caller in callers:
                caller.cancel()
            await asyncio.wait(callers)


async def test_batching_window_gives_one_run_for_both_priorities(own_station):
    """An operator who sets a window gets full batches."""
    async with (
        running_service(own_station, max_batch_size=4, max_wait_ms=1000 * PATIENCE_S) as worker,
        publisher(own_station.amqp_url) as jobs,
    ):
        sent = [await jobs.publish(tone(number), properties=URGENT if number % 2 else {}) for number in range(4)]
        await jobs.until(lambda: all(jobs.replies.get(job) for job in sent))
        assert await worker.metric("heimdall_onnx_runs_total") == 1


@pytest.mark.parametrize(
    ("method", "many", "default"),
    [("locate", False, 9), ("locate_many", True, 0), ("publish", False, 0), ("publish_many", True, 0)],
)
async def test_only_a_single_waiting_call_is_urgent_by_default(amqp_url, method, many, default):
    """`priority=` overrides that either way, and a wrong value is refused by name."""
    async with fake_worker(amqp_url) as worker, heimdall.HeimdallClient(amqp_url) as client:
        reply = worker.reply
        worker.reply = lambda job, outcome: reply(job, outcome) if job.reply_to else asyncio.sleep(0)
        for sent, options in enumerate([{}, {"priority": "urgent"}, {"priority": "normal"}], 1):
            await getattr(client, method)([capture()] if many else capture(), **options)
            await until(lambda sent=sent: len(worker.jobs) == sent)
        assert [job.priority for job in worker.jobs] == [default, 9, 0]
        with pytest.raises(heimdall.CaptureError, match="'urgent' or 'normal'"):
            await client.locate(capture(), priority="high")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "priorities"),
    [
        (f"locate {SCENE}", {9}),
        (f"locate {SCENE} --priority normal", {0}),
        (f"locate {SCENE} --window-ms 20", {0}),
        (f"locate {SCENE} --window-ms 20 --priority urgent", {9}),
        (f"publish {SCENE} --window-ms 20", {0}),
        (f"publish {SCENE} --window-ms 20 --priority urgent", {9}),
        ("evaluate LABELLED", {0}),
        ("evaluate LABELLED --priority urgent", {9}),
    ],
)
async def test_commands_send_only_a_lone_job_as_urgent(amqp_url, tmp_path, line, priorities):
    """`--priority` overrides that."""
    truth = {"core:sample_start": 0, "heimdall:truth": {"type": "Point", "coordinates": [7.672, 45.044]}}
    (tmp_path / "scene.sigmf-meta").write_text(json.dumps(metadata() | {"annotations": [truth]}))
    (tmp_path / "scene.sigmf-data").write_bytes(tone())
    line = line.replace("LABELLED", str(tmp_path))
    async with fake_worker(amqp_url) as worker:
        reply = worker.reply
        worker.reply = lambda job, outcome: reply(job, outcome) if job.reply_to else asyncio.sleep(0)
        ran = await asyncio.to_thread(CliRunner().invoke, app, [*line.split(), "--amqp-url", amqp_url])
        assert ran.exit_code == 0, ran.output
        assert {job.priority for job in worker.jobs} == priorities


@pytest.mark.slow
async def test_gateway_sends_urgent_jobs_unless_the_query_says_otherwise(amqp_url, redis_url, teller):
    """An unknown priority is a malformed request."""
    parts = {"metadata": json.dumps(metadata()).encode(), "dataset": tone()}
    with running_gateway(Station(amqp_url, redis_url, "")) as gateway:
        async with fake_worker(amqp_url) as worker, gateway.client() as http:
            queries = ("", "?priority=normal", "?priority=high")
            statuses = [(await http.post(f"/predict{query}", files=parts)).status_code for query in queries]
    assert (statuses, [job.priority for job in worker.jobs]) == ([200, 200, 400], [9, 0])
