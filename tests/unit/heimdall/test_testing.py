"""Tests for the testing features of `LocalClient`: the list of jobs and injected failures."""

from dataclasses import replace
from functools import partial
from unittest.mock import create_autospec

import numpy as np
import pytest

import heimdall
from heimdall.testing import LocalClient
from tests.support.checkout import ROOT

CAPTURE = heimdall.load(ROOT / "tests/promises/corpus/scene.sigmf-meta").capture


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


@pytest.mark.parametrize(
    "kind", [heimdall.BrokerUnreachable, heimdall.PublishRefused, heimdall.LocalizationTimeout, ConnectionError]
)
async def test_fail_next_takes_an_exception_class(kind):
    """A class is raised as an instance, as by `raise`. Errors that have a job id get that of the failed job."""
    client = LocalClient()
    client.fail_next(kind)
    with pytest.raises(kind, match="requested with fail_next") as caught:
        await client.locate(CAPTURE, job_id="a")
    assert getattr(caught.value, "job_id", "a") == "a"


@pytest.mark.parametrize(
    ("error", "advice"),
    [
        (heimdall.LocalizationError, "give its code or reason"),
        (UnicodeDecodeError, "give fail_next an instance"),
        (404, "needs an exception, an exception class or an error code"),
    ],
)
def test_fail_next_refuses_at_once_what_it_cannot_raise(error, advice):
    """The mistake is reported where it is made, and not by a later job."""
    with pytest.raises(TypeError, match=advice):
        LocalClient().fail_next(error)


@pytest.mark.parametrize("call", ["locate", "locate_batch", "publish", "request"])
async def test_path_given_to_a_client_gets_advice(call):
    """A client does not read files, and says which function does."""
    with pytest.raises(TypeError, match=r"not a path: read the file with heimdall\.load"):
        await getattr(LocalClient(), call)("scene.sigmf-meta")


async def test_time_limit_that_is_no_number_is_named():
    """The error names the option, instead of failing in arithmetic."""
    with pytest.raises(TypeError, match="timeout must be a number of seconds, or None for no limit, not '5'"):
        await LocalClient().locate(CAPTURE, timeout="5")


def test_users_own_test_doubles_need_no_connection():
    """A mock can be wrapped in a `BlockingClient`."""
    mock = create_autospec(heimdall.HeimdallClient, instance=True)
    with heimdall.BlockingClient(mock) as client:
        assert client.locate(CAPTURE) is mock.locate.return_value


async def test_locate_many_refuses_one_job_id_in_every_class():
    """All jobs would get the first one's result."""
    refusal = partial(pytest.raises, heimdall.CaptureError, match="cannot share one job_id")
    for client in (heimdall.HeimdallClient("amqp://localhost/"), LocalClient()):
        with refusal():
            await client.locate_many([CAPTURE, CAPTURE], job_id="one")
    with refusal(), heimdall.BlockingClient(LocalClient()) as blocking:
        blocking.locate_many([CAPTURE, CAPTURE], job_id="one")
    with refusal():
        list(heimdall.Locator().locate_many([CAPTURE, CAPTURE], job_id="one"))
