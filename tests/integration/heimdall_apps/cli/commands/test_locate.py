"""`heimdall locate` with a real broker and a fake worker."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import numpy as np
import orjson
import pytest
from click.testing import Result
from typer.testing import CliRunner
from yarl import URL

from heimdall.wire.problems import ErrorCode
from heimdall_apps.cli.main import app
from tests.support.fake_worker import FakeWorker, batch_result, fake_worker, problem, rate_mismatch, result
from tests.support.level_network import capture_with, write_sigmf

IQ = bytes(range(200)) * 10

Locate = Callable[..., Awaitable[Result]]


@pytest.fixture
async def worker(amqp_url: str) -> AsyncIterator[FakeWorker]:
    """Start a fake worker that answers every job with a position in Torino."""
    async with fake_worker(amqp_url) as running:
        yield running


@pytest.fixture
def locate(amqp_url: str) -> Locate:
    """Return a function that runs `heimdall locate` without blocking the test's event loop."""

    async def run(*arguments: object) -> Result:
        line = ["locate", *map(str, arguments)]
        environment = {"HEIMDALL_AMQP_URL": amqp_url, "COLUMNS": "120"}
        return await asyncio.to_thread(CliRunner().invoke, app, line, env=environment)

    return run


@pytest.fixture
def recording(tmp_path: Path) -> Path:
    """Write a thousand cu8 samples."""
    path = tmp_path / "door.cu8"
    path.write_bytes(IQ)
    return path


async def test_locate_command_prints_a_human_readable_result(
    locate: Locate, worker: FakeWorker, recording: Path
) -> None:
    """Standard output shows the position, ellipse, model, receivers and flags. Messages go to standard error."""
    ran = await locate(recording, "--rate", "2.4M", "--freq", "433.92M", "--rx", "Torino=45.044,7.672,250")
    assert ran.exit_code == 0, ran.output
    for shown in ("45.044000° N 7.672000° E", "45°02\u203238.4\u2033 N", "2.41 km", "95 %", "31°", "demo version 3"):
        assert shown in ran.stdout
    assert "Genova (too weak)" in ran.stdout
    assert "few receivers" in ran.stdout
    assert "read as cu8" in ran.stderr
    metadata = orjson.loads(str(worker.jobs[0].headers["sigmf"]))
    assert metadata["global"]["core:sample_rate"] == 2.4e6
    assert metadata["captures"][0]["core:frequency"] == 433.92e6
    assert metadata["global"]["heimdall:receivers"][0]["geolocation"]["coordinates"] == [7.672, 45.044, 250.0]
    assert worker.jobs[0].body == IQ


async def test_geojson_of_several_files_is_one_collection(locate: Locate, worker: FakeWorker, recording: Path) -> None:
    """When several files are located, standard output holds one GeoJSON collection and nothing else."""
    second = recording.with_name("gate.cu8")
    second.write_bytes(IQ)
    ran = await locate(recording, second, "--rate", "2.4M", "--geojson")
    collection = orjson.loads(ran.stdout)
    assert ran.exit_code == 0
    assert (collection["type"], len(collection["features"])) == ("FeatureCollection", 2)


async def test_error_reply_is_printed_with_a_remedy(locate: Locate, worker: FakeWorker, recording: Path) -> None:
    """An error is printed with title, detail and remedy, and the exit code is 1."""
    worker.answer = lambda message: problem(message.message_id or "", ErrorCode.TOO_FEW_SAMPLES)
    ran = await locate(recording, "--rate", "2.4M")
    assert (ran.exit_code, ran.stdout) == (1, "")
    for shown in (
        "door.cu8: The recording is shorter",
        "what was wrong with it",
        "Make a longer recording",
        "too_few_samples",
    ):
        assert shown in ran.stderr


async def test_json_option_prints_one_line_per_result_or_error(
    locate: Locate, worker: FakeWorker, recording: Path
) -> None:
    """Results and errors are lines of JSON, one for each file."""
    worker.answer = lambda message: (
        problem(message.message_id or "", ErrorCode.INTERNAL)
        if len(message.body) == 4
        else result(message.message_id or "")
    )
    short = recording.with_name("short.cu8")
    short.write_bytes(b"\x80" * 4)
    ran = await locate(recording, short, "--rate", "2.4M", "--json")
    lines = [orjson.loads(line) for line in ran.stdout.splitlines()]
    assert ran.exit_code == 1
    assert "position" in lines[0]
    assert lines[1]["code"] == "internal"


async def test_batch_recording_prints_a_result_for_every_window(
    locate: Locate, worker: FakeWorker, tmp_path: Path
) -> None:
    """A recording with `heimdall:samples` is sent as a batch job, and each prediction or error is shown."""
    worker.answer = lambda message: batch_result(message.message_id or "", 2)
    samples = [{"sample_start": 0, "sample_count": 5}, {"sample_start": 5, "sample_count": 5}]
    info = {"core:datatype": "ci8", "core:sample_rate": 1e6, "core:version": "1.2.0", "heimdall:samples": samples}
    (tmp_path / "two.sigmf-meta").write_bytes(orjson.dumps({"global": info, "captures": [], "annotations": []}))
    (tmp_path / "two.sigmf-data").write_bytes(b"\x01" * 20)
    ran = await locate(tmp_path / "two.sigmf-meta")
    assert "two[0]" in ran.stdout
    assert "two[1]: The IQ contains NaN" in ran.stdout


async def test_recording_is_resampled_after_a_sample_rate_mismatch(
    locate: Locate, worker: FakeWorker, tmp_path: Path
) -> None:
    """The command resamples the recording to the model's sample rate and tells the user."""
    worker.answer = lambda message: (
        rate_mismatch(message.message_id or "", 48e3) if len(worker.jobs) == 1 else result(message.message_id or "")
    )
    np.save(tmp_path / "iq.npy", np.ones((2, 500), dtype=np.complex64))
    ran = await locate(tmp_path / "iq.npy", "--rate", "50k")
    assert ran.exit_code == 0, ran.output
    assert "the model needs 48000 S/s, not 50000" in ran.stderr
    assert len(worker.jobs[1].body) == 2 * 480 * 8


async def test_missing_reply_is_reported_as_a_timeout(locate: Locate, worker: FakeWorker, recording: Path) -> None:
    """If no reply arrives, the exit code is 3 and the error message includes the job id."""
    worker.answer = lambda _: None
    ran = await locate(recording, "--rate", "2.4M", "--timeout", 0.3, "--job-id", "lost")
    assert (ran.exit_code, ran.stdout) == (3, "")
    assert "no answer to job lost" in ran.stderr


async def test_unreachable_broker_is_reported_without_the_password(locate: Locate, recording: Path) -> None:
    """If the broker is unreachable, the exit code is 3 and the error shows the URL without its password."""
    ran = await locate(recording, "--rate", "1M", "--url", "amqp://me:s3cret@localhost:1/", "--timeout", 0.5)
    assert ran.exit_code == 3
    assert "amqp://me@localhost:1/" in ran.stderr
    assert "s3cret" not in ran.output


async def test_missing_virtual_host_is_reported_clearly(locate: Locate, recording: Path, amqp_url: str) -> None:
    """The error says that the virtual host does not exist, and omits AMQP frame names."""
    url = str(URL(amqp_url).with_path("/nowhere"))
    ran = await locate(recording, "--rate", "1M", "--amqp-url", url, "--timeout", 1)
    assert ran.exit_code == 3, ran.output
    assert "Check that the virtual host exists" in ran.stderr
    assert "OpenOk" not in ran.output


async def test_verbose_sends_workers_no_job_without_a_receiver(
    locate: Locate, worker: FakeWorker, tmp_path: Path
) -> None:
    """Workers would publish those fixes, so the command names the model that can compute them here."""
    ran = await locate(write_sigmf(capture_with(), tmp_path / "job"), "--verbose")
    assert (ran.exit_code, len(worker.jobs)) == (0, 1)
    assert "without each receiver, add --model models:/demo/3." in ran.stderr
