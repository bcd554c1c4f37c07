"""What `LocalClient` offers beyond a client: its list of jobs, and ordered failures."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

import heimdall
from heimdall.testing import LocalClient

CAPTURE = heimdall.load(Path(__file__).parents[2] / "promises/corpus/scene.sigmf-meta").capture


async def test_published_jobs_are_listed_with_their_content_and_outcome():
    """Nothing is written to a store for large bodies."""
    client, store = LocalClient(), heimdall.ClaimStore("file:///nowhere", above_bytes=1)
    jobs = [heimdall.Transmission("first", CAPTURE, job_id="mine"), CAPTURE.part(0, 16)]
    ids = await client.publish_many(jobs, session_id="van", store=store)
    first, second = client.jobs
    assert ids == ["mine", second.job_id]
    assert (first.wants_reply, first.headers["session_id"], "claim" in first.headers) == (False, "van", False)
    np.testing.assert_array_equal(first.content.array(), CAPTURE.array())
    assert (first.outcome.position, second.outcome.code) == (heimdall.locate(CAPTURE).position, "too_few_samples")


def test_a_batch_job_has_a_prediction_for_each_window():
    """Also through the blocking client."""
    windows = [heimdall.SampleRange(sample_start=start, sample_count=2048) for start in (0, 2048)]
    with heimdall.BlockingClient(LocalClient()) as client:
        assert [fix.sample for fix in client.locate_batch(replace(CAPTURE, windows=windows)).predictions] == [0, 1]


async def test_an_ordered_exception_stores_nothing():
    """So a retry under the same id succeeds, and a further one gets the same result."""
    client = LocalClient()
    client.fail_next(heimdall.BrokerUnreachable("down"), times=2)
    for call in (client.locate, client.publish):
        with pytest.raises(heimdall.BrokerUnreachable, match="down"):
            await call(CAPTURE, job_id="a")
    assert await client.locate(CAPTURE, job_id="a") == await client.locate(CAPTURE, job_id="a")
    assert len(client.jobs) == 4


async def test_an_ordered_error_code_is_stored():
    """As by a worker, so an application that retries under the same id is found out."""
    client = LocalClient()
    client.fail_next(heimdall.ErrorCode.EXPIRED)
    for _ in range(2):
        with pytest.raises(heimdall.LocalizationError) as caught:
            await client.locate(CAPTURE, job_id="a")
        assert (caught.value.code, caught.value.problem.job_id) == ("expired", "a")


async def test_mistakes_are_refused():
    """A misspelt error, and a call after the block."""
    async with LocalClient("amqp://broker/", connect_timeout=5) as client:
        with pytest.raises(ValueError, match=r"unknown error 'no_signal'.*no_common_signal"):
            client.fail_next("no_signal")
    with pytest.raises(heimdall.HeimdallError, match="closed"):
        await client.locate(CAPTURE)
