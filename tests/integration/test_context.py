"""Tests that a job's context comes back from every way in, with a real worker."""

import json

import numpy as np
import pytest

from heimdall import Capture, CaptureError, HeimdallClient, LocalizationError, Locator, load
from tests.support.checkout import ROOT
from tests.support.models import SAMPLE_RATE, metadata, tone
from tests.support.station import Publisher, Station

CONTEXT = {"task": 2**63, "by": "Zoë", "tags": [None, 1.5], "padding": "x" * 800}
HEADER = {"heimdall-context": json.dumps(CONTEXT)}


async def test_context_is_in_the_result_and_in_each_event_of_a_batch(jobs: Publisher) -> None:
    """Also the event of an item that fails has it. A job without a context has no such field."""
    windows = [{"sample_start": start, "sample_count": 1024} for start in (0, 1024)]
    body = tone(1) + tone(2, amplitude=np.nan)
    answer = await jobs.locate(body, headers=HEADER, sigmf=metadata(**{"heimdall:samples": windows}))
    assert answer.json["context"] == CONTEXT

    def events() -> list[dict]:
        return [event.json for event in jobs.events if event.json["data"]["job_id"] == answer.json["job_id"]]

    await jobs.until(lambda: len(events()) == 2)
    assert {event["event"]: event["data"]["context"] for event in events()} == dict.fromkeys(
        ("localization.complete", "localization.failed"), CONTEXT
    )
    assert "context" not in (await jobs.locate()).json


@pytest.mark.parametrize(
    ("job", "code"),
    [
        ({"body": tone(amplitude=np.nan)}, "non_finite_iq"),
        ({"body": b"x"}, "malformed_iq"),
        ({"content_type": "text/plain"}, "malformed_envelope"),
        ({"headers": HEADER | {"confidence": 7}}, "malformed_envelope"),
    ],
)
async def test_context_is_in_errors_of_every_stage(jobs: Publisher, job: dict, code: str) -> None:
    """It comes back even if other headers are invalid, and the dead letter keeps it for a replay."""
    problem = (await jobs.locate(**{"headers": HEADER} | job)).json
    assert (problem["code"], problem["context"]) == (code, CONTEXT)

    def letters() -> list[dict]:
        return [letter.headers for letter in jobs.dead if letter.headers["heimdall-job-id"] == problem["job_id"]]

    await jobs.until(letters)
    assert letters()[0]["heimdall-context"] == HEADER["heimdall-context"]


@pytest.mark.parametrize(
    ("value", "why"),
    [
        ("[1]", "JSON object"),
        ({"task": 7}, "as text"),
        ('{"a": NaN}', "JSON object"),
        (json.dumps({"a": "é" * 510}, ensure_ascii=False), "the limit is 1024"),
        ('{"a":' + "[" * 300 + "]" * 300 + "}", "nested"),
        (json.dumps({"a": 2**64 + 1}), "64 bits"),
    ],
)
async def test_context_that_could_not_come_back_unchanged_is_refused(jobs: Publisher, value: object, why: str) -> None:
    """The error names the header and its fault."""
    problem = (await jobs.locate(headers={"heimdall-context": value})).json
    assert problem["code"] == "malformed_envelope"
    assert "heimdall-context" in problem["detail"]
    assert why in problem["detail"]


async def test_python_client_sends_a_context(shared_station: Station) -> None:
    """It comes back in results and errors, and one that is not JSON is refused before anything is sent."""
    samples = np.frombuffer(tone(), "<c8")[np.newaxis]
    async with HeimdallClient(shared_station.amqp_url) as client:
        assert (
            await client.locate(Capture(samples=samples, sample_rate=SAMPLE_RATE), context=CONTEXT)
        ).context == CONTEXT
        with pytest.raises(LocalizationError) as refused:
            await client.locate(Capture(samples=samples, sample_rate=2 * SAMPLE_RATE), context=CONTEXT)
        assert refused.value.problem.context == CONTEXT
        with pytest.raises(CaptureError, match="the context cannot be written"):
            await client.publish(Capture(samples=samples, sample_rate=SAMPLE_RATE), context={"level": np.nan})


def test_local_result_has_the_context() -> None:
    """A program gets the same field without any server."""
    assert Locator().locate(load(ROOT / "examples/scene.sigmf-meta").capture, context=CONTEXT).context == CONTEXT
