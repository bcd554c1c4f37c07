"""Tests that micro-batching combines jobs into one model run and isolates jobs that fail."""

from uuid import uuid4

import pytest

from tests.support.metrics import value
from tests.support.models import tone
from tests.support.station import Station, publisher

FULL = 32
ONLY_FULL_BATCHES = {"HEIMDALL_MAX_WAIT_MS": "60000", "HEIMDALL_MAX_BATCH_SIZE": str(FULL)}


async def test_full_batch_needs_one_inference_run_and_a_bad_job_does_not_fail_the_rest(own_station: Station) -> None:
    """A batch of 32 jobs takes one ONNX run. If the model fails on one job, the other 31 still succeed."""
    worker = own_station.worker(**ONLY_FULL_BATCHES)
    poison = uuid4().hex
    async with publisher(own_station.amqp_url) as jobs:
        sent = [await jobs.publish(tone(seed)) for seed in range(FULL, 2 * FULL)]
        assert [(await jobs.reply(correlation_id)).code for correlation_id in sent] == [None] * FULL
        assert value(worker, "heimdall_onnx_runs_total", version="1") == 1
        assert (value(worker, "heimdall_batch_size_count"), value(worker, "heimdall_batch_size_sum")) == (1, FULL)
        sent = [await jobs.publish(tone(seed)) for seed in range(20)]
        sent.append(await jobs.publish(tone(20, amplitude=1e5), job_id=poison))
        sent += [await jobs.publish(tone(seed)) for seed in range(21, FULL)]
        answers = [await jobs.reply(correlation_id) for correlation_id in sent]
        assert [answer.code for answer in answers].count(None) == FULL - 1
        assert answers[20].code == "inference_failed"
        await jobs.until(lambda: jobs.dead)
        assert [letter.headers["heimdall-job-id"] for letter in jobs.dead] == [poison]
    # The whole batch once, then both halves down to the culprit: 1 + 2·log2(32).
    assert value(worker, "heimdall_onnx_runs_total", version="1") == 1 + 11


@pytest.mark.slow
async def test_eager_worker_runs_a_single_job_without_waiting_for_a_batch(own_station: Station) -> None:
    """With eager batching, a worker starts a single job at once instead of waiting for more jobs to arrive."""
    own_station.worker(HEIMDALL_MAX_WAIT_MS="600000", HEIMDALL_EAGER="true")
    async with publisher(own_station.amqp_url) as jobs:
        assert (await jobs.locate(tone(1))).code is None
