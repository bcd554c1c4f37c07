"""`heimdall publish` and the client's `publish_many` with a real broker and a fake worker."""

import asyncio
import hashlib
import itertools
import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from pathlib import Path
from typing import Any

import aio_pika
import numpy as np
import orjson
import pytest
from aio_pika.abc import AbstractIncomingMessage
from click.testing import Result
from typer.testing import CliRunner

from heimdall import BrokerUnreachable, Capture, HeimdallClient, PublishRefused, cut
from heimdall.wire.problems import ErrorCode
from heimdall_apps.cli.main import app
from tests.support.fake_worker import (
    FakeWorker,
    Proxy,
    capture,
    declare_topology,
    fake_worker,
    problem,
    rate_mismatch,
    result,
)
from tests.support.waiting import until

RATE = 10_000.0
Publish = Callable[..., Awaitable[Result]]


@pytest.fixture
async def worker(amqp_url: str) -> AsyncIterator[FakeWorker]:
    """Start a fake worker that answers every job with a position in Torino."""
    async with fake_worker(amqp_url) as running:
        yield running


@pytest.fixture
def publish(amqp_url: str) -> Publish:
    """Return a function that runs `heimdall publish` without blocking the test's event loop."""

    async def run(*arguments: object) -> Result:
        line = ["publish", *map(str, arguments)]
        return await asyncio.to_thread(CliRunner().invoke, app, line, env=environment(amqp_url))

    return run


@pytest.fixture
def drive(tmp_path: Path) -> Path:
    """Write a two-second, two-receiver recording whose sample values encode their index."""
    ramp = np.arange(20_000) / 20_000
    np.save(tmp_path / "drive.npy", np.stack([ramp, -ramp]).astype(np.complex64))
    return tmp_path / "drive.npy"


def environment(url: str) -> dict[str, str]:
    """Return the environment variables for running a CLI command against the broker at `url`."""
    return {"HEIMDALL_AMQP_URL": url, "COLUMNS": "200"}


def started(url: str, *arguments: object) -> subprocess.Popen[str]:
    """Start `heimdall publish` as a separate process."""
    line = [sys.executable, "-m", "heimdall_apps.cli", "publish", *map(str, arguments)]
    return subprocess.Popen(
        line, env={**os.environ, **environment(url)}, stderr=subprocess.PIPE, stdout=subprocess.DEVNULL, text=True
    )


def metadata(job: AbstractIncomingMessage) -> Any:
    """Parse the SigMF metadata of a job."""
    return orjson.loads(str(job.headers["sigmf"]))


def times(jobs: Iterable[AbstractIncomingMessage]) -> list[str]:
    """Return the capture time of each job."""
    return [metadata(job)["captures"][0]["core:datetime"] for job in jobs]


async def test_each_recordings_name_is_its_own_session(publish: Publish, worker: FakeWorker, drive: Path) -> None:
    """A name stays as it is in any script. One that is too long is shortened, but stays distinct."""
    names = ["Задача север", "Задача юг", "Città è Müller", "x" * 140 + "1", "x" * 140 + "2"]
    files = [drive.copy(drive.with_stem(name)) for name in names]
    ran = await publish(*files, "--rate", "10k", "--rx", "A=45,7", "--rx", "B=45,8")
    assert ran.exit_code == 0, ran.output
    await until(lambda: len(worker.jobs) >= len(names))
    sessions = {job.headers["session_id"] for job in worker.jobs}
    assert sessions > set(names[:3])
    assert [len(session) for session in sessions - set(names)] == [128, 128]


async def test_recording_is_split_into_the_requested_time_windows(
    publish: Publish, worker: FakeWorker, drive: Path
) -> None:
    """Each window is sent once with the right samples and timestamp. Only the first requests a reply."""
    options = ("--window-ms", 200, "--windows-per-s", 10, "--rate", "10k", "--time", "2026-01-01T00:00:00Z")
    ran = await publish(drive, *options, "--rx", "A=45,7", "--rx", "B=45,8", "--json")
    assert ran.exit_code == 0, ran.output
    await until(lambda: len(worker.jobs) >= 19)  # What the broker has confirmed is not yet delivered.
    assert len({job.message_id for job in worker.jobs}) == len(worker.jobs) == 19
    assert {job.headers["session_id"] for job in worker.jobs} == {"drive"}
    assert times(worker.jobs)[:2] == ["2026-01-01T00:00:00.000000000Z", "2026-01-01T00:00:00.100000000Z"]
    second = np.frombuffer(worker.jobs[1].body, np.complex64).reshape(-1, 2)
    assert np.array_equal(second[:, 0], np.load(drive)[0, 1000:3000])
    assert [bool(job.reply_to) for job in worker.jobs] == [True] + [False] * 18
    confirmed = [orjson.loads(line) for line in ran.stdout.splitlines()]
    assert {confirmation["job_id"] for confirmation in confirmed} == {job.message_id for job in worker.jobs}
    assert "published: jobs=19 in" in ran.stderr


async def test_windows_are_resampled_to_the_rate_the_worker_requests(
    publish: Publish, worker: FakeWorker, drive: Path
) -> None:
    """After the first window is rejected, all windows are sent at the model's rate and full duration."""
    worker.answer = lambda message: (
        result(message.message_id or "")
        if len(message.body) == 9600 * 16
        else rate_mismatch(message.message_id or "", 48e3)
    )
    ran = await publish(drive, "--window-ms", 200, "--rate", RATE)
    assert ran.exit_code == 0, ran.output
    assert "resampling to 48000 S/s, which the model needs (the recording has 10000)" in ran.stderr
    await until(lambda: len(worker.jobs) > 10)  # Confirmed jobs may not be delivered yet.
    refused, *others = worker.jobs
    assert len(others) == 10
    assert {metadata(job)["global"]["core:sample_rate"] for job in others} == {48e3}
    assert refused.message_id not in {job.message_id for job in others}
    middle = np.frombuffer(others[5].body, np.complex64).reshape(-1, 2)[:, 0]
    assert np.allclose(middle.real, 0.5 + np.arange(9600) / 48e3 / 2, atol=1e-3)


async def test_rejection_of_the_first_window_stops_publishing(
    publish: Publish, worker: FakeWorker, drive: Path
) -> None:
    """Publishing stops if the worker rejects the first time window of a recording.

    An error that would affect every window is thus reported once, and does not fill the dead-letter queue.
    """
    worker.answer = lambda message: problem(message.message_id or "", ErrorCode.RECEIVER_MISMATCH)
    ran = await publish(drive, "--window-ms", 200, "--rate", RATE)
    assert ran.exit_code == 1
    assert "receiver_mismatch" in ran.stderr
    assert "stopped early" in ran.stderr
    assert len(worker.jobs) == 1


async def test_all_windows_are_queued_when_no_worker_replies(publish: Publish, worker: FakeWorker, drive: Path) -> None:
    """If no worker replies, the command says so and publishes the windows without resampling."""
    worker.answer = lambda _: None
    ran = await publish(drive, "--window-ms", 200, "--rate", RATE, "--ask", 0.3)
    assert ran.exit_code == 0, ran.output
    assert "no reply from a worker" in ran.stderr
    await until(lambda: len(worker.jobs) >= 10)
    assert len({job.message_id for job in worker.jobs}) == 10


@pytest.mark.slow
async def test_killed_publish_command_resumes_from_its_journal_file(
    amqp_url: str, worker: FakeWorker, drive: Path
) -> None:
    """A second run publishes the remaining windows, and every window ends up with exactly one job id."""
    options = (drive, "--window-ms", 20, "--rate", "10k", "--time", "2026-01-01T00:00:00Z", "--ask", 0)
    journal = ("--journal", drive.with_name("drive.journal"))
    first = started(amqp_url, *options, *journal, "--realtime")
    await until(lambda: len(worker.jobs) >= 10)
    first.kill()
    first.communicate()
    before = len(worker.jobs)
    assert before < 90
    second = started(amqp_url, *options, *journal)
    _, error_output = await asyncio.to_thread(second.communicate)
    assert second.returncode == 0, error_output
    assert "confirmed before" in error_output
    await until(lambda: len({job.message_id for job in worker.jobs}) == 100)
    assert len(set(times(worker.jobs))) == 100
    assert len(worker.jobs) <= 100 + before


async def test_watch_option_publishes_new_files_in_a_folder(amqp_url: str, worker: FakeWorker, tmp_path: Path) -> None:
    """New files are published when complete, a broken one is skipped, and Ctrl-C exits cleanly."""
    watching = started(amqp_url, tmp_path, "--watch", "--rate", "10k", "--ask", 0)
    with (tmp_path / "slow.cf32").open("wb") as slow:
        for _ in range(6):
            slow.write(bytes(800))
            slow.flush()
            await asyncio.sleep(0.5)
    (tmp_path / "broken.npy").write_bytes(b"no array")
    await until(lambda: bool(worker.jobs))
    (tmp_path / "late.cs16").write_bytes(bytes(400))
    await until(lambda: len(worker.jobs) == 2)
    watching.send_signal(signal.SIGINT)
    _, error_output = await asyncio.to_thread(watching.communicate)
    assert watching.returncode == 0, error_output
    assert [len(job.body) for job in worker.jobs] == [4800, 400]
    assert [job.headers["session_id"] for job in worker.jobs] == ["slow", "late"]


async def test_large_body_is_sent_as_a_claim_check(publish: Publish, worker: FakeWorker, drive: Path) -> None:
    """The message body is empty, and the stored file matches the size and digest in the claim header."""
    store = drive.with_name("store")
    store.mkdir()
    ran = await publish(drive, "--rate", RATE, "--claims", f"file://{store}", "--claims-above", 1000, "--ask", 0)
    assert ran.exit_code == 0, ran.output
    await until(lambda: bool(worker.jobs))
    claim = orjson.loads(str(worker.jobs[0].headers["claim"]))
    stored = await asyncio.to_thread(Path(claim["url"].removeprefix("file://")).read_bytes)
    assert worker.jobs[0].body == b""
    assert claim["size"] == len(stored) == 20_000 * 16
    assert claim["sha256"] == hashlib.sha256(stored).hexdigest()


async def test_publish_sends_a_persistent_job_without_reply_address(amqp_url: str, worker: FakeWorker) -> None:
    """`publish` sends a persistent job that has no reply address or deadline, and returns the job's id."""
    async with HeimdallClient(amqp_url) as client:
        job_id = await client.publish(capture(), session_id="s1")
    await until(lambda: bool(worker.jobs))
    (job,) = worker.jobs
    assert (job.message_id, job.reply_to, job.headers["session_id"]) == (job_id, None, "s1")
    assert "deadline_ms" not in job.headers
    assert job.delivery_mode == aio_pika.DeliveryMode.PERSISTENT


async def test_publish_many_returns_ids_in_input_order(amqp_url: str, worker: FakeWorker) -> None:
    """The returned ids follow the order of the captures, and each is passed to the `confirmed` callback."""
    reported: list[str] = []
    whole = Capture(
        samples=np.arange(5000).astype(np.complex64), sample_rate=1000.0, capture_time="2026-01-01T00:00:00Z"
    )
    async with HeimdallClient(amqp_url) as client:
        ids = await client.publish_many(cut(whole, window_s=0.1), outstanding=4, confirmed=reported.append)
    await until(lambda: len(worker.jobs) == 50)
    assert sorted(reported) == sorted(ids)
    by_id = {job.message_id: job for job in worker.jobs}
    assert times(by_id[job_id] for job_id in ids) == sorted(times(worker.jobs))


async def test_publish_many_limits_unconfirmed_jobs(amqp_url: str, worker: FakeWorker) -> None:
    """`publish_many` stops reading its input when too many jobs are waiting for a publisher confirm."""
    proxy, taken = Proxy(amqp_url), 0

    def captures() -> Iterable[Capture]:
        nonlocal taken
        for _ in range(40):
            taken += 1
            yield capture()

    async with proxy.running() as url, HeimdallClient(url) as client:
        proxy.thawed.clear()
        publishing = asyncio.create_task(client.publish_many(captures(), outstanding=5))
        await asyncio.sleep(0.5)
        assert taken <= 6
        proxy.thawed.set()
        assert len(await publishing) == 40


async def test_lost_connection_loses_no_jobs(amqp_url: str, worker: FakeWorker) -> None:
    """Every job arrives at least once under its returned id, despite lost connections."""
    proxy, reported = Proxy(amqp_url), itertools.count(1)
    async with proxy.running() as url, HeimdallClient(url) as client:

        def cutting(_: str) -> None:
            if next(reported) in (20, 60):
                proxy.cut()

        ids = await client.publish_many((capture() for _ in range(100)), outstanding=8, confirmed=cutting)
    await until(lambda: {job.message_id for job in worker.jobs} == set(ids))
    assert len(ids) == 100
    assert proxy.connections == 3


async def test_publish_many_waits_for_room_in_a_full_queue(amqp_url: str) -> None:
    """Jobs that a full queue rejects are retried until there is room."""
    async with await aio_pika.connect(amqp_url) as connection:
        channel = await connection.channel()
        queue = await declare_topology(channel, **{"x-max-length": 3, "x-overflow": "reject-publish"})
        got: list[str] = []
        async with HeimdallClient(amqp_url) as client:
            publishing = asyncio.create_task(client.publish_many([capture()] * 30, outstanding=4))
            await asyncio.sleep(0.5)
            assert not publishing.done()

            async def take(message: AbstractIncomingMessage) -> None:
                got.append(message.message_id or "")
                await message.ack()

            await queue.consume(take)
            ids = await publishing
        await until(lambda: set(got) >= set(ids))


async def test_publish_command_waits_for_room_in_a_full_queue(amqp_url: str, publish: Publish, drive: Path) -> None:
    """`heimdall publish` retries every job that a full queue rejects.

    This includes the first job, which differs from the rest in that it requests a reply.
    """
    async with await aio_pika.connect(amqp_url) as connection:
        channel = await connection.channel()
        queue = await declare_topology(channel, **{"x-max-length": 1, "x-overflow": "reject-publish"})
        async with HeimdallClient(amqp_url) as client:
            with pytest.raises(PublishRefused):
                await client.publish_many([capture()] * 20, outstanding=1, patience_s=1)
        publishing = asyncio.create_task(publish(drive, "--rate", "10k", "--window-ms", "500", "--ask", "1"))
        await asyncio.sleep(2.5)
        assert not publishing.done()
        got: list[str] = []

        async def take(message: AbstractIncomingMessage) -> None:
            got.append(message.message_id or "")
            await message.ack()

        await queue.consume(take)
        ran = await publishing
    assert ran.exit_code == 0, ran.output
    assert len({job for job in got if job.startswith("drive")}) == 4


async def test_publishing_fails_after_the_retry_timeout(amqp_url: str) -> None:
    """A queue that stays full raises `PublishRefused`, and a hung broker raises `BrokerUnreachable`."""
    async with await aio_pika.connect(amqp_url) as connection:
        await declare_topology(await connection.channel(), **{"x-max-length": 1, "x-overflow": "reject-publish"})
        async with HeimdallClient(amqp_url) as client:
            with pytest.raises(PublishRefused) as refused:
                await client.publish_many([capture()] * 20, outstanding=1, patience_s=1)
        assert refused.value.retriable
    proxy = Proxy(amqp_url)
    async with proxy.running() as url, HeimdallClient(url, connect_timeout=0.5) as client:
        proxy.thawed.clear()
        with pytest.raises(BrokerUnreachable):
            await client.publish(capture(), patience_s=1)


async def test_publish_command_retries_the_initial_connection(
    amqp_url: str, worker: FakeWorker, drive: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the broker is down when the command starts, the command prints a notice and waits."""
    monkeypatch.setattr("heimdall_apps.cli.commands.publish.cli.DEFAULT_TIMEOUT_S", 1.0)
    proxy = Proxy(amqp_url)
    proxy.thawed.clear()
    async with proxy.running() as url:
        line = ["publish", str(drive), "--rate", "10k", "--patience", "60", "--url", url]
        publishing = asyncio.create_task(asyncio.to_thread(CliRunner().invoke, app, line, env=environment(url)))
        await until(lambda: proxy.connections > 1)
        assert not publishing.done()
        proxy.thawed.set()
        ran = await publishing
    assert ran.exit_code == 0, ran.output
    assert "waiting for the broker: no connection to" in ran.stderr
    assert len(worker.jobs) == 1


async def test_publish_command_fails_if_the_recording_is_shorter_than_one_window(
    publish: Publish, worker: FakeWorker, drive: Path
) -> None:
    """A recording shorter than a window gives a message and an error code."""
    ran = await publish(drive, "--window-ms", 5000, "--rate", RATE)
    assert ran.exit_code == 1, ran.output
    assert "the last 2 s, which do not fill a window" in ran.stderr
    assert "warning: partial windows left out: 1;" in ran.stderr
    assert "nothing published" in ran.stderr
    assert worker.jobs == []


async def test_folder_publish_skips_dataset_files_and_unknown_formats(
    publish: Publish, worker: FakeWorker, tmp_path: Path
) -> None:
    """A file named by `core:dataset` is not published separately, and unrecognised files are reported."""
    info = {
        "core:datatype": "ci16_le",
        "core:sample_rate": 250_000,
        "core:version": "1.2.0",
        "core:dataset": "roof.cs16",
    }
    captures = [{"core:sample_start": 0, "core:header_bytes": 512}]
    (tmp_path / "roof.sigmf-meta").write_bytes(orjson.dumps({"global": info, "captures": captures}))
    (tmp_path / "roof.cs16").write_bytes(bytes(512) + b"\x40" * 4096)
    (tmp_path / "notes.txt").write_text("windy")
    ran = await publish(tmp_path)
    assert ran.exit_code == 0, ran.output
    assert [job.body for job in worker.jobs] == [b"\x40" * 4096]
    assert "1 file(s) ignored, because their names match no known recording format: notes.txt" in ran.stderr
