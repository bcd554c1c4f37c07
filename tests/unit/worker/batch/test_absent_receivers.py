"""Tests of jobs in which some receivers have no usable samples."""

from dataclasses import replace

import numpy as np
import pytest

from heimdall import Capture, LocalizationError, Locator, load
from heimdall.errors.jobs import ClaimMissing
from heimdall.inference.parsing.channels import Fetched
from tests.support import graphs
from tests.support.checkout import ROOT
from tests.support.incoming_messages import sigmf_message
from tests.support.runs import admitted
from worker.batch.admission import admit
from worker.rollout.plan import Rollout


@pytest.fixture(scope="module")
def scene() -> Capture:
    """Load the first five receivers of the example recording."""
    capture = load(ROOT / "examples/scene.sigmf-meta").capture
    return replace(capture, samples=capture.array()[:5], receivers=capture.receivers[:5], datatype="cf32_le")


def spoilt(capture: Capture, channels: list[int]) -> Capture:
    """Return a capture with one infinite sample in each of these channels."""
    samples = capture.array().copy()
    samples[channels, 17] = np.inf
    return replace(capture, samples=samples)


def test_receiver_that_is_not_finite_is_ignored(scene):
    """The fix is that of the other receivers alone."""
    result = Locator().locate(spoilt(scene, [4]))
    alone = Locator().locate(replace(scene, samples=scene.array()[:4], receivers=scene.receivers[:4]))
    assert (result.position, result.ellipse) == (alone.position, alone.ellipse)
    (ignored,) = result.receivers_ignored
    assert (ignored.id, "sample 17 is (inf" in ignored.reason) == (scene.receivers[4].id, True)


def test_job_fails_if_too_few_receivers_are_finite(scene):
    """The built-in model needs three, and the error names each faulty channel."""
    with pytest.raises(LocalizationError, match=r"channel 0, sample 17 .*channel 1, .*channel 2, "):
        Locator().locate(spoilt(scene, [0, 1, 2]))


def test_job_with_too_few_files_fails_with_their_faults(tmp_path):
    """The cause is the missing files, and not the job's number of receivers."""
    version = graphs.load(tmp_path)
    delivery = admitted(version, sigmf_message(2))[0].delivery
    absent = tuple((name, ClaimMissing(f"s3://iq/{name} does not exist")) for name in "cd")
    fetching = replace(delivery, fetched=Fetched(delivery.message.body, None, absent))
    (tmp_path / "three").mkdir()
    needs_three = graphs.load(
        tmp_path / "three", receivers=version.model.contract.receivers.model_dump() | {"min_present": 3}
    )
    answer = admit(fetching, Rollout(needs_three))
    assert (answer.error, answer.detail) == ("claim_missing", "s3://iq/c does not exist; s3://iq/d does not exist")
