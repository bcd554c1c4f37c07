"""Tests that transmissions with the same `job_id` in one call each get their own job."""

from dataclasses import replace

import numpy as np
import pytest

import heimdall
from heimdall import Transmission
from heimdall.client.steps.job_ids import DistinctJobIds
from heimdall.client.transport.job_message import resampled_id
from heimdall.testing import LocalClient
from heimdall.wire.job import JOB_ID
from tests.promises.answers import CORPUS

TABLE = heimdall.read_arrivals(CORPUS / "plain.csv", CORPUS / "receivers.csv", time_sigma_ns=30)
LABELLED = [Transmission("packet", transmission.job, job_id="run-7") for transmission in TABLE[:3]]


async def test_each_transmission_gets_its_own_fix_and_one_warning_is_logged(caplog):
    """The fixes are those of the same transmissions without ids, and the first keeps the id."""
    async with LocalClient() as client:
        fixes = await client.locate_many(LABELLED)
        expected = await client.locate_many(transmission.job for transmission in LABELLED)
    assert [fix.position for fix in fixes] == [fix.position for fix in expected]
    assert (fixes[0].job_id, len({fix.job_id for fix in fixes})) == ("run-7", 3)
    assert caplog.text.count("different transmissions have the job_id 'run-7'") == 1


async def test_repeating_a_call_publishes_under_the_same_distinct_ids():
    """A retry of the whole call makes no new jobs."""
    async with LocalClient() as client:
        job_ids = await client.publish_many(LABELLED)
        assert len(set(job_ids)) == 3
        assert await client.publish_many(LABELLED) == job_ids


async def test_a_transmission_that_is_given_twice_stays_one_job(caplog):
    """The same name and content under one id is a retry, which needs no warning."""
    async with LocalClient() as client:
        assert await client.publish_many([LABELLED[0], replace(LABELLED[0])]) == ["run-7", "run-7"]
    assert "job_id" not in caplog.text


async def test_an_id_that_an_earlier_call_used_still_conflicts():
    """Ids are made distinct only within one call."""
    async with LocalClient() as client:
        await client.locate_many(LABELLED[:1])
        (error,) = await client.locate_many(LABELLED[1:2])
    assert error.code == "job_id_conflict"


@pytest.mark.parametrize("job_id", ["run-7", "x" * 128])
def test_recordings_differ_by_samples_metadata_or_name(job_id):
    """Each difference gives another valid id, also after resampling has added its suffix."""
    capture = heimdall.Capture(samples=np.ones((2, 64), np.complex64), sample_rate=48e3)
    variants = [
        ("a", capture),
        ("b", capture),
        ("a", replace(capture, samples=-capture.array())),
        ("a", replace(capture, sample_rate=96e3)),
        ("a", replace(capture, samples=bytes(512))),
    ]
    distinct = DistinctJobIds()
    job_ids = [distinct.assign(Transmission(name, job, job_id=job_id)).job_id for name, job in variants]
    assert all(map(JOB_ID.fullmatch, job_ids))
    assert len(set(map(resampled_id, job_ids))) == len(variants)
