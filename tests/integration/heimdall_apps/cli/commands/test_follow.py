"""`heimdall follow`, `heimdall result` and the client's `follow` with a real broker and Redis."""

import asyncio
import json
import signal
import sys
from asyncio.subprocess import PIPE
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from typing import Any, cast
from xml.etree import ElementTree as ET

import aio_pika
import aiormq
import orjson
import pytest
import redis as redis_client
from click.testing import Result
from typer.testing import CliRunner

from heimdall import BrokerUnreachable, follow
from heimdall.wire.events import COMPLETE, EXCHANGE
from heimdall.wire.problems import ErrorCode
from heimdall_apps.cli.main import app
from heimdall_apps.stack.broker import BrokerServer
from tests.support.fake_worker import FIX, Proxy, batch_result, problem, result
from tests.support.stack import management
from tests.support.teller import Teller
from tests.support.waiting import PATIENCE_S, until

Run = Callable[..., Awaitable[Result]]


@pytest.fixture
def heimdall(amqp_url: str, redis_url: str) -> Run:
    """Return a function that runs a CLI command without blocking the test's event loop."""

    async def run(*arguments: object) -> Result:
        environment = {"HEIMDALL_AMQP_URL": amqp_url, "HEIMDALL_REDIS_URL": redis_url, "COLUMNS": "200"}
        return await asyncio.to_thread(CliRunner().invoke, app, list(map(str, arguments)), env=environment)

    return run


@pytest.fixture
def followed(heimdall: Run, broker: BrokerServer, vhost: str) -> Run:
    """Return a function that starts `heimdall follow` and publishes events once it has subscribed."""

    async def run(tell: Callable[[], Awaitable[None]], *arguments: object) -> Result:
        following = asyncio.create_task(heimdall("follow", "--timeout", 60, *arguments))
        bindings = f"/exchanges/{vhost}/{EXCHANGE}/bindings/source"
        while not following.done() and len(await asyncio.to_thread(management, broker, "GET", bindings)) < 2:
            await asyncio.sleep(0.05)
        await tell()
        return await following

    return run


async def test_follow_command_prints_fixes_as_a_table(followed: Run, teller: Teller) -> None:
    """Each row shows position, largest ellipse, age, model and job. Failures go to standard error."""

    async def tell() -> None:
        await teller.locate("job-1")
        await teller.fail("job-2")

    ran = await followed(tell, "--count", 2)
    assert ran.exit_code == 1
    head, row, *_ = ran.stdout.splitlines()
    assert head.split() == ["captured", "session", "latitude", "longitude", "semi-axes", "age", "model", "job"]
    for shown in ("2026-01-09T15:00:02.123", "45.044000", "7.672000", "95% 2.41 km x 850 m @31°", "877 ms", "job-1"):
        assert shown in row
    assert "job-2: The IQ contains NaN or infinity (non_finite_iq)" in ran.stderr
    assert "followed: fixes=1 failures=1" in ran.stderr


async def test_follow_command_writes_a_geojson_text_sequence(followed: Run, teller: Teller) -> None:
    """`--geojson-seq` writes the worker's features with the record framing of RFC 8142."""
    ran = await followed(lambda: teller.locate("job-1", times=3), "--count", 3, "--geojson-seq")
    assert ran.exit_code == 0, ran.stderr
    begin, *texts = ran.stdout_bytes.split(b"\x1e")
    assert begin == b""
    assert [text.endswith(b"\n") for text in texts] == [True] * 3
    features = [json.loads(text) for text in texts]
    assert [feature | {"properties": {}} for feature in features] == FIX["geojson"]["features"] * 3
    assert features[0]["properties"]["warnings"] == "few receivers took part"


async def test_follow_command_writes_cursor_on_target_xml(followed: Run, teller: Teller) -> None:
    """`--cot` prints one XML event per fix, with its position and a UID derived from the session."""
    ran = await followed(lambda: teller.locate("job-1", times=2, session_id="a<b"), "--count", 2, "--cot")
    assert ran.exit_code == 0, ran.stderr
    events = [ET.fromstring(line) for line in ran.stdout.splitlines()]
    assert [event.get("uid") for event in events] == ["heimdall.a<b"] * 2
    point = events[0].find("point")
    assert point is not None
    assert (float(point.attrib["lat"]), float(point.attrib["lon"])) == (45.044, 7.672)


async def test_follow_command_filters_events_by_session_id(followed: Run, teller: Teller) -> None:
    """`--session` shows only fixes and failures of that session."""

    async def tell() -> None:
        await teller.locate("other-1", session_id="other")
        await teller.fail("other-2", session_id="other")
        await teller.fail("none")
        await teller.locate("mine-1", session_id="mine")
        await teller.fail("mine-2", session_id="mine")

    ran = await followed(tell, "--session", "mine", "--count", 2, "--json")
    jobs = [orjson.loads(line)["data"]["job_id"] for line in ran.stdout.splitlines()]
    assert (ran.exit_code, sorted(jobs)) == (1, ["mine-1", "mine-2"])


async def test_follow_command_times_out_when_too_few_events_arrive(heimdall: Run, teller: Teller, monkeypatch) -> None:
    """If fewer than `--count` events arrive within `--timeout`, `follow` says how many arrived and exits with 3."""

    def connecting_patiently(url: str, **options: Any) -> Any:
        return follow(url, **options | {"connect_timeout": PATIENCE_S})

    # `--timeout` also limits connecting, which has another error, and takes any time on a loaded machine.
    monkeypatch.setattr("heimdall_apps.cli.commands.follow.follow", connecting_patiently)
    async with asyncio.timeout(PATIENCE_S):
        ran = await heimdall("follow", "--count", 5, "--timeout", 0.5)
    assert ran.exit_code == 3
    assert "0 of 5 results arrived within 0.5 s" in ran.stderr


async def test_event_of_a_batch_job_includes_the_batch_item_index(amqp_url: str, teller: Teller) -> None:
    """Each event of a batch job includes the index of the batch item that it describes."""
    batch = batch_result("batch", 2).model_dump(mode="json")
    sample = {name: value for name, value in batch.items() if name not in ("predictions", "timings_ms")}
    heard: list[Any] = []
    ready = asyncio.Event()
    async with aclosing(follow(amqp_url, on_ready=ready.set)) as events:
        first = asyncio.create_task(anext(events))
        await ready.wait()
        await teller.tell(COMPLETE, sample | batch["predictions"][0])
        heard.append(await first)
    assert heard[0].data.sample == 0


async def test_subscriber_acknowledges_in_bulk_and_leaves_nothing_unacknowledged(amqp_url, teller, monkeypatch) -> None:
    """More events than the prefetch arrive, and the last ones are acknowledged although no others follow."""
    tags, basic_ack = [], aiormq.Channel.basic_ack

    async def noted(channel, tag, **options):
        tags.append(tag)
        await basic_ack(channel, tag, **options)

    monkeypatch.setattr(aiormq.Channel, "basic_ack", noted)
    ready = asyncio.Event()
    async with aclosing(follow(amqp_url, on_ready=ready.set)) as events:
        first = asyncio.create_task(anext(events))
        await ready.wait()
        await teller.locate("job", times=450)
        heard = [await first] + [await anext(events) for _ in range(449)]
        await until(lambda: tags[-1] == len(heard))
    assert len(tags) < len(heard) / 4


async def test_event_subscriber_reconnects_after_a_lost_connection(amqp_url: str, teller: Teller) -> None:
    """Following continues after a lost connection, and invalid events are ignored."""
    proxy, ready = Proxy(amqp_url), asyncio.Event()
    heard: list[str] = []

    async def hear(url: str) -> None:
        async with aclosing(follow(url, on_ready=ready.set)) as events:
            async for event in events:
                heard.append(event.data.job_id or "")  # noqa: PERF401 - it never ends

    async with proxy.running() as url:
        hearing = asyncio.create_task(hear(url))
        for number in (1, 2):
            await asyncio.wait_for(ready.wait(), 20)
            ready.clear()
            await teller.tell(COMPLETE, {"not": "ours"})
            await teller.locate(f"job-{number}")
            await until(lambda number=number: len(heard) == number)
            proxy.cut()
        hearing.cancel()
        await asyncio.gather(hearing, return_exceptions=True)
    assert heard == ["job-1", "job-2"]


async def test_event_subscriber_resumes_once_a_lost_exchange_is_declared_again(amqp_url: str, teller: Teller) -> None:
    """If the events exchange disappears, a subscriber resumes once a worker has declared it again."""
    proxy, ready, lost = Proxy(amqp_url), asyncio.Event(), asyncio.Event()

    async def hear(url: str) -> str | None:
        async with aclosing(follow(url, on_ready=ready.set, on_lost=lambda _: lost.set())) as events:
            return (await anext(events)).data.job_id

    async with proxy.running() as url, asyncio.timeout(60), await aio_pika.connect(amqp_url) as connection:
        hearing = asyncio.create_task(hear(url))
        await ready.wait()
        ready.clear()
        channel = await connection.channel()
        await channel.exchange_delete(EXCHANGE)
        proxy.cut()
        await lost.wait()
        await until(lambda: proxy.connections > 2)
        await channel.declare_exchange(EXCHANGE, "topic", durable=True)
        await ready.wait()
        await teller.locate("job-1")
        assert await hearing == "job-1"


async def test_subscribing_to_a_missing_events_exchange_gives_a_clear_error(amqp_url: str) -> None:
    """The error names the missing exchange, which distinguishes it from a connection failure."""
    async with aclosing(follow(amqp_url)) as events:
        with pytest.raises(BrokerUnreachable, match=r"heimdall\.events"):
            await anext(events)


async def test_result_command_prints_stored_outcomes(heimdall: Run, redis_url: str) -> None:
    """`heimdall result` prints stored results and errors in the same format as `heimdall locate`.

    The most serious failure determines the exit code.
    """
    with redis_client.Redis.from_url(redis_url) as store:
        for outcome in (result("one"), batch_result("many", 2), problem("bad", ErrorCode.TOO_FEW_SAMPLES)):
            store.set(f"heimdall:result:{outcome.job_id}", outcome.model_dump_json())
        store.set("heimdall:result:broken", "{}")
        store.set("heimdall:result:swapped", result("other").model_dump_json())
    ran = await heimdall("result", "one", "many")
    assert ran.exit_code == 0, ran.stderr
    assert "45.044000° N 7.672000° E" in ran.stdout
    assert "many[1]: The IQ contains NaN" in ran.stdout
    ran = await heimdall("result", "one", "bad", "--json")
    assert ran.exit_code == 1
    assert [orjson.loads(line)["job_id"] for line in ran.stdout.splitlines()] == ["one", "bad"]
    assert "Make a longer recording" in ran.stderr
    ran = await heimdall("result", *(f"none-{number}" for number in range(150)))
    assert ran.exit_code == 3
    assert ran.stderr.count("no outcome is stored") == 150
    for job, code, said in (
        ("none", 3, "no outcome is stored"),
        ("broken", 1, "is not valid"),
        ("swapped", 1, "other"),
    ):
        ran = await heimdall("result", job)
        assert (ran.exit_code, ran.stdout) == (code, "")
        assert said in ran.stderr
    ran = await heimdall("result", "one", "--geojson")
    assert orjson.loads(ran.stdout)["type"] == "FeatureCollection"


async def test_result_command_waits_for_the_outcome(heimdall: Run, redis_url: str) -> None:
    """`--wait` returns when the outcome is stored."""
    asking = asyncio.create_task(heimdall("result", "late", "--wait", 60))
    with redis_client.Redis.from_url(redis_url) as store:
        database = store.connection_pool.connection_kwargs["db"]
        last = lambda: {client["cmd"] for client in store.client_list() if int(client["db"]) == database}  # noqa: E731
        await until(lambda: bool({"get", "mget"} & last()))
        assert not asking.done()
        store.set("heimdall:result:late", result("late").model_dump_json())
    assert (await asking).exit_code == 0


async def test_result_command_reports_unreachable_redis(heimdall: Run) -> None:
    """The exit code is 3, and the URL is shown without its password."""
    ran = await heimdall("result", "one", "--redis", "redis://:s3cret@127.0.0.1:1/0")
    assert ran.exit_code == 3
    assert "redis://127.0.0.1:1/0" in ran.stderr
    assert "s3cret" not in ran.output


async def test_follow_command_resumes_after_its_process_was_suspended(amqp_url: str, teller: Teller) -> None:
    """`follow` recovers if its connection closed while it was suspended with unread events pending."""
    proxy = Proxy(amqp_url)
    async with proxy.running() as url, asyncio.timeout(60):
        command = (sys.executable, "-m", "heimdall_apps.cli", "follow", "--json", "--amqp-url", url)
        process = await asyncio.create_subprocess_exec(*command, stdout=PIPE, stderr=PIPE)
        lines = cast("asyncio.StreamReader", process.stdout)

        async def hear(job_id: str) -> None:
            """Publish events with a job id until one of them is printed."""
            heard = asyncio.create_task(anext(line async for line in lines if job_id.encode() in line))
            while not heard.done():
                await teller.locate(job_id)
                await asyncio.wait({heard}, timeout=0.2)
            await heard

        await hear("first")
        process.send_signal(signal.SIGSTOP)
        await teller.locate("meanwhile", times=10)
        await asyncio.sleep(0.5)
        proxy.end()
        process.send_signal(signal.SIGCONT)
        await hear("last")
        process.terminate()
        await process.communicate()


async def test_result_command_lists_recent_results(heimdall: Run, redis_url: str) -> None:
    """The newest come first. Options that would have no effect are refused."""
    with redis_client.Redis.from_url(redis_url) as store:
        for score, job_id in enumerate("abc"):
            store.set(f"heimdall:result:{job_id}", result(job_id).model_dump_json())
            store.zadd("heimdall:recent:{1}:all", {job_id: score})
    ran = await heimdall("result", "--recent", "--limit", "2", "--json")
    assert (ran.exit_code, [orjson.loads(line)["job_id"] for line in ran.stdout.splitlines()]) == (0, ["c", "b"])
    ran = await heimdall("result", "--recent", "--until", "1970-01-01T00:00:00.000002Z", "--json")
    assert [orjson.loads(line)["job_id"] for line in ran.stdout.splitlines()] == ["b", "a"]
    for version, code in ((result("a").model_version, 0), ("another", 3)):
        assert (await heimdall("result", "--recent", "--model-version", version)).exit_code == code
    for words, code in (("--recent --since 1h", 3), ("--recent --session x", 3), ("a --recent", 2), ("a --limit 1", 2)):
        assert (await heimdall("result", *words.split())).exit_code == code, words
