"""Tests of clients, commands and workers while a broker node or a queue is silent, but closes nothing."""

import asyncio
import json
import os
import sys
from contextlib import ExitStack, aclosing, asynccontextmanager, suppress

import aio_pika
import numpy as np
import pytest
from yarl import URL

import heimdall
from heimdall.client.transport.control import open_fleet
from heimdall.client.transport.reconnecting import FirstConnection
from heimdall.infra.rabbitmq import watched
from heimdall.infra.rabbitmq.connect import open_connection
from heimdall_apps.cli.commands.doctor.service import answers
from heimdall_apps.cli.console.finding import State
from heimdall_apps.stack.broker import rabbitmq
from tests.support.checkout import ROOT
from tests.support.fake_worker import Proxy, capture, fake_worker
from tests.support.gateways import OPERATOR, running_gateway, write_tokens
from tests.support.models import metadata, tone
from tests.support.own_servers import needs_own_servers
from tests.support.services import running_service
from tests.support.station import PATIENCE_S, Station, publisher
from tests.support.waiting import until
from worker.amqp import outbox
from worker.amqp.protocol.publishing import WINDOW
from worker.amqp.session import AmqpSession

SCENE = str(ROOT / "examples/scene.sigmf-meta")
PUBLISH, DECLARE = b"\x00\x3c\x00\x28", b"\x00\x32\x00\x0a"
"""The class and method ids of Basic.Publish and Queue.Declare."""
COMMANDS = (
    f"locate {SCENE} --timeout 3",
    f"publish {SCENE} --patience 3",
    "follow --timeout 3",
    "doctor --client --timeout 3",
    "ctl ping",
    "top --once",
    "dead list",
)


@asynccontextmanager
async def falling_silent(url, at=(PUBLISH, DECLARE)):
    """Relay each connection until the client begins its work. Then read nothing more, and close nothing."""
    broker, writers, tasks = URL(url), [], set()

    async def serve(reader, writer):
        far_reader, far_writer = await asyncio.open_connection(broker.host, broker.port)
        writers.extend([writer, far_writer])
        back = asyncio.create_task(copy(far_reader, writer, ()))
        tasks.add(back)
        await copy(reader, far_writer, at)
        back.cancel()

    async def copy(reader, writer, stop_at):
        with suppress(OSError):
            while (data := await reader.read(4096)) and not any(method in data for method in stop_at):
                writer.write(data)

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    try:
        yield str(broker.with_host("127.0.0.1").with_port(server.sockets[0].getsockname()[1]))
    finally:
        server.close()
        for writer in writers:
            writer.transport.abort()


def large():
    """Return a capture that does not fit into the sockets' buffers, so that unsent data remains."""
    return heimdall.Capture(samples=np.ones((1, 1_500_000), np.complex64), sample_rate=50e3)


@pytest.mark.slow
async def test_every_call_ends_if_its_node_falls_silent(shared_station, broker, tmp_path):
    """Every method of both clients, every command and every route returns or raises, and closing ends too.

    The clients get no heartbeat, so that nothing but a call's own time limit can end it.
    """

    async def of_client(method, argument, **options):
        async with heimdall.HeimdallClient(f"{url}?heartbeat=0", connect_timeout=PATIENCE_S) as client:
            with suppress(heimdall.HeimdallError):
                returned = await getattr(client, method)(argument, **options)
                return all(isinstance(outcome, heimdall.HeimdallError) for outcome in returned)
        return True

    def of_blocking_client(method, **options):
        with (
            heimdall.BlockingClient(f"{url}?heartbeat=0", connect_timeout=PATIENCE_S) as client,
            pytest.raises(heimdall.HeimdallError),
        ):
            getattr(client, method)(large(), **options)
        return True

    async def of_follow():
        async with aclosing(heimdall.follow(f"{url}?heartbeat=0", connect_timeout=3)) as events:
            with pytest.raises(heimdall.BrokerUnreachable):
                await anext(events)
        return True

    async def of_command(line):
        environment = os.environ | {"HEIMDALL_AMQP_URL": url, "HEIMDALL_REDIS_URL": shared_station.redis_url}
        argv = [sys.executable, "-m", "heimdall_apps.cli", *line.split()]
        process = await asyncio.create_subprocess_exec(*argv, env=environment, stdout=-1, stderr=-2)
        try:
            printed, _ = await process.communicate()
        finally:
            with suppress(ProcessLookupError):
                process.kill()
        return (process.returncode > 0 and b"Traceback" not in printed) or printed.decode()

    async def of_route(path, **request):
        return (await http.post(path, **request)).status_code in {503, 504}

    parts = {"metadata": json.dumps(metadata()).encode(), "dataset": tone()}
    tokens = write_tokens(broker, shared_station, tmp_path)
    async with (
        falling_silent(shared_station.amqp_url) as url,
        falling_silent(shared_station.amqp_url, at=(PUBLISH,)) as gateway_url,
    ):
        with ExitStack() as running:  # The relays need this event loop while the gateway starts.
            starting = running_gateway(shared_station, "--tokens", str(tokens), HEIMDALL_AMQP_URL=gateway_url)
            gateway = await asyncio.to_thread(running.enter_context, starting)
            async with gateway.client(OPERATOR) as http:
                calls = {
                    "locate": of_client("locate", large(), timeout=2),
                    "locate_many": of_client("locate_many", [large()] * 3, timeout=2),
                    "publish": of_client("publish", large(), patience_s=2),
                    "publish_many": of_client("publish_many", [large()] * 3, patience_s=2),
                    "blocking locate": asyncio.to_thread(of_blocking_client, "locate", timeout=2),
                    "blocking publish": asyncio.to_thread(of_blocking_client, "publish", patience_s=2),
                    "follow()": of_follow(),
                    "/predict": of_route("/predict?timeout_s=2", files=parts),
                    "/model/reload": of_route("/model/reload"),
                    **{line: of_command(line) for line in COMMANDS},
                }
                tasks = {name: asyncio.ensure_future(call) for name, call in calls.items()}
                await asyncio.wait(tasks.values(), timeout=PATIENCE_S)
                ended = {name: task.result() if task.done() else "hangs" for name, task in tasks.items()}
    assert ended == dict.fromkeys(calls, True)


async def test_client_moves_on_from_a_silent_node_with_unsent_data(amqp_url, monkeypatch):
    """The missing heartbeat ends the connection long before the confirm's timeout, and the next node takes the job."""
    monkeypatch.setattr(watched, "_TICK_S", 0.1)
    monkeypatch.setattr("heimdall.client.transport.publisher.CONFIRM_TIMEOUT_S", 3600)
    monkeypatch.setattr("heimdall.infra.rabbitmq.connect._HEAD_START_S", 3600)
    async with fake_worker(amqp_url) as worker, falling_silent(amqp_url) as silent:
        worker.reply = lambda *_: asyncio.sleep(0)
        urls = f"{silent} {amqp_url}?heartbeat=0"
        async with heimdall.HeimdallClient(urls, connect_timeout=PATIENCE_S) as client, asyncio.timeout(25):
            job_id = await client.publish(large(), patience_s=3600)
        await until(lambda: [job.message_id for job in worker.jobs] == [job_id])


async def test_closing_a_silent_connection_leaves_no_task(amqp_url, monkeypatch):
    """If the program ended while the library was still rejecting a pending call, asyncio would log a traceback."""
    monkeypatch.setattr(watched, "CLOSE_TIMEOUT_S", 0.1)
    monkeypatch.setattr(watched, "_TICK_S", PATIENCE_S)

    async def program(url):
        connection = await open_connection(URL(url))
        channel = await connection.channel()
        pending = asyncio.create_task(channel.declare_queue(exclusive=True, timeout=PATIENCE_S))
        await asyncio.wait({pending}, timeout=0.1)
        await connection.close()
        left = asyncio.all_tasks() - {asyncio.current_task(), pending}
        await asyncio.gather(pending, return_exceptions=True)
        return left

    async with falling_silent(amqp_url) as url:
        assert await asyncio.to_thread(asyncio.run, program(url)) == set()


class Outage(Proxy):
    """A proxy that refuses connections on request."""

    is_down = False

    async def _serve(self, reader, writer):
        if self.is_down:
            writer.close()
        else:
            await super()._serve(reader, writer)


@pytest.mark.parametrize("comes_back", [True, False])
async def test_the_timeout_of_a_call_governs_reconnecting(amqp_url, comes_back):
    """An outage may outlast the time for connecting. If it outlasts the call too, the broker is called unreachable."""
    proxy = Outage(amqp_url)
    async with fake_worker(amqp_url), proxy.running() as url, heimdall.HeimdallClient(url) as client:
        connection = client._connection
        assert isinstance(connection.timeout, FirstConnection)
        connection.timeout = FirstConnection(0.05)
        proxy.is_down = True
        proxy.cut()
        call = asyncio.create_task(client.locate(capture(), timeout=PATIENCE_S if comes_back else 2))
        await until(lambda: connection._failure)
        if comes_back:
            connection.timeout, proxy.is_down = FirstConnection(PATIENCE_S), False
            assert (await call).position
        else:
            with pytest.raises(heimdall.BrokerUnreachable, match="gave up after 2 s"):
                await call


async def test_explicit_connect_timeout_still_limits_reconnecting(amqp_url):
    """A program that sets `connect_timeout` learns of an outage after that time."""
    proxy = Outage(amqp_url)
    async with proxy.running() as url, heimdall.HeimdallClient(url, connect_timeout=10) as client:
        client._connection.timeout /= 200
        proxy.is_down = True
        proxy.cut()
        async with asyncio.timeout(PATIENCE_S):
            with pytest.raises(heimdall.BrokerUnreachable):
                await client.locate(capture(), timeout=3600)


@asynccontextmanager
async def suspended(broker, queue):
    """Freeze a queue's process, which then withholds confirms exactly as a queue on a silent node does."""
    found = f'rabbit_amqqueue:lookup(rabbit_misc:r(<<"/">>, queue, <<"{queue}">>))'
    await asyncio.to_thread(broker.ctl, "eval", f"{{ok, Q}} = {found}, sys:suspend(amqqueue:get_pid(Q)).")
    yield
    await asyncio.to_thread(broker.ctl, "eval", f"{{ok, Q}} = {found}, sys:resume(amqqueue:get_pid(Q)).")


@pytest.mark.slow
@needs_own_servers
async def test_silent_queues_hold_up_neither_jobs_nor_commands(redis_url, registry_file):
    """Jobs flow past a silent subscriber and a silent reply queue, far beyond the broker's flow control.

    Commands work past a silent control queue. When the subscriber's queue is back, it gets every event.
    """
    count = 6 * WINDOW
    with rabbitmq() as broker:
        station = Station(broker.url, redis_url, f"sqlite:///{registry_file}")
        async with running_service(station) as worker, publisher(broker.url) as jobs:
            silent = await jobs.channel.declare_queue("amq-silent", durable=True)
            await silent.bind("heimdall.events", "#")
            await silent.bind("heimdall.control", "#")
            replies = await jobs.channel.declare_queue(exclusive=True)
            async with suspended(broker, silent.name), suspended(broker, replies.name):
                await jobs.publish(properties={"reply_to": replies.name})
                await until(lambda: worker.logged("outbox.stalled"))
                sent = [await jobs.publish() for _ in range(count)]
                await jobs.until(lambda: all(jobs.replies[job] for job in sent))
                await jobs.until(lambda: len(jobs.events) > 3 * WINDOW)  # A healthy subscriber's, on spare channels.
                await until(lambda: _is(worker, "heimdall_in_flight", 0))
                await until(lambda: _is(worker, "heimdall_unconfirmed_messages", count + 2))
                async with open_fleet(broker.url, PATIENCE_S) as fleet:
                    assert len(await fleet.roll_call()) == 1
            await until(lambda: _is(worker, "heimdall_unconfirmed_messages", 0))
            assert await jobs.queue_counts(silent.name) == count + 2  # The events, and the ping.
            assert await worker.metric("heimdall_messages_given_up_total") == 0
            assert worker.logged("outbox.stalled")
            assert not worker.logged("broker.lost")


async def _is(worker, metric, expected):
    return await worker.metric(metric) == expected


async def test_losing_the_connection_for_commands_costs_no_job(own_station, monkeypatch):
    """RabbitMQ closes a connection whose binding times out. The worker replaces it, and keeps its session."""
    monkeypatch.setattr("worker.amqp.housekeeping._RETRY_S", 0.0)
    proxy = Proxy(own_station.amqp_url)
    async with (
        proxy.running() as url,
        running_service(own_station, amqp_url=url) as worker,
        open_fleet(own_station.amqp_url, PATIENCE_S) as fleet,
    ):
        assert proxy.connections == 3
        proxy._writers[-2].transport.abort()
        await until(lambda: worker.logged("housekeeping.failed"))
        await worker.until_reported("")
        assert len(await fleet.roll_call()) == 1
        assert not worker.logged("broker.lost")


async def test_worker_without_progress_says_so(own_station, monkeypatch):
    """Readiness, the metric and the doctor all report a worker that consumes but answers nothing, until it does."""
    flowing, deliver = asyncio.Event(), AmqpSession.deliver

    async def withheld(session, *arguments, **options):
        await flowing.wait()
        await deliver(session, *arguments, **options)

    monkeypatch.setattr(AmqpSession, "deliver", withheld)
    monkeypatch.setattr(outbox, "HOLD_S", 3600)
    async with (
        running_service(own_station, live_timeout_s=1) as worker,
        await aio_pika.connect(own_station.amqp_url) as connection,
    ):
        with monkeypatch.context() as patch:
            patch.setattr(answers, "ANSWER_S", 0.5)
            assert (await answers.examine_answers(connection, "heimdall.inference")).state is State.WRONG
        await worker.until_reported("1 held jobs have made no progress")
        assert await worker.metric("heimdall_stalled") == 1
        flowing.set()
        await worker.until_reported("")
        assert await worker.metric("heimdall_stalled") == 0
        assert (await answers.examine_answers(connection, "heimdall.inference")).state is State.WELL
