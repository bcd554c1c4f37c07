"""The client with a real broker and a fake worker."""

import asyncio
from collections.abc import AsyncIterator
from urllib.parse import urlsplit

import aio_pika
import numpy as np
import orjson
import pytest

from heimdall import (
    BadReply,
    Capture,
    CaptureError,
    ErrorCode,
    HeimdallClient,
    HeimdallError,
    LocalizationError,
    LocalizationResult,
    Problem,
    SampleRange,
)
from heimdall.wire.job import JobHeaders
from heimdall.wire.sigmf import SigmfMetadata
from tests.support.fake_worker import (
    NAMES,
    FakeWorker,
    batch_result,
    capture,
    fake_worker,
    problem,
    rate_mismatch,
    result,
)


@pytest.fixture
async def worker(amqp_url: str) -> AsyncIterator[FakeWorker]:
    """Start a fake worker that answers every job with a position in Torino."""
    async with fake_worker(amqp_url) as running:
        yield running


async def test_locate_returns_the_workers_result(amqp_url: str, worker: FakeWorker) -> None:
    """`locate` publishes a capture and returns the position from the reply."""
    async with HeimdallClient(amqp_url) as client:
        located = await client.locate(capture(), session_id="s1", confidence=[0.5, 0.9])
    assert located.position.latitude == 45.044
    assert located.job_id == worker.jobs[0].message_id


async def test_call_from_another_event_loop_is_rejected(amqp_url: str, worker: FakeWorker) -> None:
    """A call from another thread's loop is rejected, and does not break the connection."""
    async with HeimdallClient(amqp_url) as client:
        with pytest.raises(HeimdallError, match="another event loop"):
            await asyncio.to_thread(lambda: asyncio.run(client.locate(capture())))
        assert await client.locate(capture())
    assert len(worker.jobs) == 1


async def test_published_job_matches_the_documented_wire_format(amqp_url: str, worker: FakeWorker) -> None:
    """Properties, headers, metadata and body match docs/wire.md."""
    async with HeimdallClient(amqp_url) as client:
        await client.locate(capture(), job_id="job-1", session_id="s1", confidence=[0.5, 0.9])
    job = worker.jobs[0]
    assert (job.message_id, job.content_type, job.user_id) == ("job-1", "application/octet-stream", _user(amqp_url))
    assert job.expiration is None
    assert (job.reply_to or "").startswith("amq.rabbitmq.reply-to.")
    assert job.headers["session_id"] == "s1"
    assert JobHeaders.model_validate(job.headers).confidences == (0.5, 0.9)
    assert isinstance(job.headers["deadline_ms"], int)
    metadata = SigmfMetadata.model_validate(orjson.loads(str(job.headers["sigmf"])))
    assert [receiver.id for receiver in metadata.global_.receivers or []] == [*NAMES]
    assert metadata.capture_time == "2026-01-09T15:00:02.123456789Z"
    assert np.frombuffer(job.body, "<c8").reshape(-1, 2).T.tolist() == capture().array().tolist()


async def test_concurrent_calls_each_get_their_own_result(amqp_url: str, worker: FakeWorker) -> None:
    """Two hundred concurrent calls over one connection each get their own result."""
    async with HeimdallClient(amqp_url) as client:
        calls = [client.locate(capture(), job_id=f"job-{i}", timeout=30) for i in range(200)]
        answers = await asyncio.gather(*calls)
    assert [answer.job_id for answer in answers] == [f"job-{i}" for i in range(200)]


async def test_locate_many_returns_errors_and_results_in_input_order(amqp_url: str, worker: FakeWorker) -> None:
    """One failure does not affect the other results, which keep their order."""

    def answer(message: aio_pika.abc.AbstractIncomingMessage) -> LocalizationResult | Problem:
        job_id = message.message_id or ""
        return result(job_id) if message.body[:1] == capture(0.5).body()[:1] else problem(job_id, ErrorCode.INTERNAL)

    worker.answer = answer
    bad = Capture(samples=b"\x01" * 4000, datatype="ci16_le", sample_rate=50e3)
    async with HeimdallClient(amqp_url) as client:
        outcomes = await client.locate_many([capture(0.5), bad, capture(0.5)])
    assert [type(outcome) for outcome in outcomes] == [LocalizationResult, LocalizationError, LocalizationResult]


async def test_error_reply_is_raised_with_its_code(amqp_url: str, worker: FakeWorker) -> None:
    """An error reply raises a `LocalizationError` that includes advice on how to solve the problem."""
    worker.answer = lambda message: problem(message.message_id or "", ErrorCode.EXPIRED)
    async with HeimdallClient(amqp_url) as client:
        with pytest.raises(LocalizationError, match="deadline") as caught:
            await client.locate(capture())
    assert caught.value.code is ErrorCode.EXPIRED
    assert caught.value.retriable
    assert "deadline_ms" in caught.value.remedy


async def test_batch_job_lists_its_windows_in_the_metadata(amqp_url: str, worker: FakeWorker) -> None:
    """Windows are sent as heimdall:samples, and the result is a list of predictions and errors."""
    worker.answer = lambda message: batch_result(message.message_id or "", 3)
    windows = [SampleRange(sample_start=start, sample_count=300) for start in (0, 300, 600)]
    several = Capture(samples=np.ones(1000, dtype=np.complex64), sample_rate=50e3, windows=windows)
    async with HeimdallClient(amqp_url) as client:
        answer = await client.locate_batch(several)
        with pytest.raises(CaptureError, match="locate_batch"):
            await client.locate(several)
    assert len(answer.predictions) == 3
    metadata = orjson.loads(str(worker.jobs[0].headers["sigmf"]))
    assert metadata["global"]["heimdall:samples"][1] == {"sample_start": 300, "sample_count": 300}


async def test_client_resamples_and_resends_a_job_after_a_sample_rate_mismatch(
    amqp_url: str, worker: FakeWorker
) -> None:
    """After `sample_rate_mismatch`, the client resends the job at the model's rate under a new id."""

    def answer(message: aio_pika.abc.AbstractIncomingMessage) -> LocalizationResult | Problem:
        job_id = message.message_id or ""
        rate = orjson.loads(str(message.headers["sigmf"]))["global"]["core:sample_rate"]
        return result(job_id) if rate == 48e3 else rate_mismatch(job_id, 48e3)

    worker.answer = answer
    async with HeimdallClient(amqp_url) as client:
        located = await client.locate(capture(), job_id="job", resample=True)
        with pytest.raises(LocalizationError) as caught:
            await client.locate(capture(), job_id="other")
    assert located.job_id == "job.resampled"
    assert len(worker.jobs[1].body) == 2 * 960 * 8
    assert caught.value.code is ErrorCode.SAMPLE_RATE_MISMATCH


async def test_second_sample_rate_mismatch_raises_an_error(amqp_url: str, worker: FakeWorker) -> None:
    """The client gives up if the worker requests a sample rate and then rejects that rate too."""
    worker.answer = lambda message: rate_mismatch(message.message_id or "", 48e3)
    async with HeimdallClient(amqp_url) as client:
        with pytest.raises(LocalizationError):
            await client.locate(capture(), resample=True)
    assert len(worker.jobs) == 2


async def test_reply_for_another_job_is_rejected(amqp_url: str, worker: FakeWorker) -> None:
    """A reply with the wrong job id raises `BadReply`."""
    worker.answer = lambda _: result("another")
    async with HeimdallClient(amqp_url) as client:
        with pytest.raises(BadReply, match="another"):
            await client.locate(capture())


def _user(url: str) -> str:
    return urlsplit(url).username or "guest"
