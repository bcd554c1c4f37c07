"""Tests for the testing features of `LocalClient`: the list of jobs and injected failures."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

import heimdall
from heimdall.testing import LocalClient

CAPTURE = heimdall.load(Path(__file__).parents[2] / "promises/corpus/scene.sigmf-meta").capture


async def test_published_jobs_are_listed_with_their_content_and_outcome():
    """`LocalClient` records each job with its samples and outcome, and never writes to the claim store."""
    client, store = LocalClient(), heimdall.ClaimStore("file:///nowhere", above_bytes=1)
    jobs = [heimdall.Transmission("first", CAPTURE, job_id="mine"), CAPTURE.part(0, 16)]
    ids = await client.publish_many(jobs, session_id="van", store=store)
    first, second = client.jobs
    assert ids == ["mine", second.job_id]
    assert (first.wants_reply, first.headers["session_id"], "claim" in first.headers) == (False, "van", False)
    np.testing.assert_array_equal(first.content.array(), CAPTURE.array())
    assert (first.outcome.position, second.outcome.code) == (heimdall.locate(CAPTURE).position, "too_few_samples")


def test_a_batch_job_has_a_prediction_for_each_window():
    """A batch job sent through `BlockingClient(LocalClient())` returns one prediction per window."""
    windows = [heimdall.SampleRange(sample_start=start, sample_count=2048) for start in (0, 2048)]
    with heimdall.BlockingClient(LocalClient()) as client:
        assert [fix.sample for fix in client.locate_batch(replace(CAPTURE, windows=windows)).predictions] == [0, 1]


async def test_retry_succeeds_after_an_injected_exception():
    """After an injected exception, a retry with the same job id succeeds, and later retries get the same result."""
    client = LocalClient()
    client.fail_next(heimdall.BrokerUnreachable("down"), times=2)
    for call in (client.locate, client.publish):
        with pytest.raises(heimdall.BrokerUnreachable, match="down"):
            await call(CAPTURE, job_id="a")
    assert await client.locate(CAPTURE, job_id="a") == await client.locate(CAPTURE, job_id="a")
    assert len(client.jobs) == 4


async def test_retry_after_an_injected_error_code_gets_the_same_error():
    """A retry with the same job id gets the injected error again, just as it would from a real worker."""
    client = LocalClient()
    client.fail_next(heimdall.ErrorCode.EXPIRED)
    for _ in range(2):
        with pytest.raises(heimdall.LocalizationError) as caught:
            await client.locate(CAPTURE, job_id="a")
        assert (caught.value.code, caught.value.problem.job_id) == ("expired", "a")


async def test_unknown_error_code_and_use_after_close_are_rejected():
    """`LocalClient` raises an error for a misspelt error code and for a call after it has been closed."""
    async with LocalClient("amqp://broker/", connect_timeout=5) as client:
        with pytest.raises(ValueError, match=r"unknown error 'no_signal'.*no_common_signal"):
            client.fail_next("no_signal")
    with pytest.raises(heimdall.HeimdallError, match="closed"):
        await client.locate(CAPTURE)
