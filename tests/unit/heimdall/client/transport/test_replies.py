"""Tests for parsing replies from a worker."""

import orjson
import pytest

from heimdall.client.outcomes import read_outcome
from heimdall.client.transport.replies import read_reply
from heimdall.client.transport.subscriber import RawEvent, read_event
from heimdall.errors import BadReply, LocalizationError
from heimdall.wire.events import COMPLETE
from heimdall.wire.job import JSON_CONTENT_TYPE, PROBLEM_CONTENT_TYPE
from heimdall.wire.problems import ErrorCode, ProblemError, model_rate
from tests.support.fake_worker import batch_result, problem, rate_mismatch, result


def test_single_and_batch_results_are_parsed() -> None:
    """The `batch` argument selects whether a reply is parsed as a single result or a batch result."""
    single, batch = result("j"), batch_result("j", 2)
    assert read_reply("j", JSON_CONTENT_TYPE, single.model_dump_json().encode(), batch=False) == single
    assert read_reply("j", JSON_CONTENT_TYPE, batch.model_dump_json().encode(), batch=True) == batch


def test_unknown_fields_from_newer_workers_are_ignored() -> None:
    """Unknown fields are ignored, so that newer workers can be used."""
    document = {**result("j").model_dump(mode="json"), "new_in_2": 1}
    document["receivers_used"][0]["geolocation"]["new_in_2"] = 1
    body = orjson.dumps(document)
    assert read_reply("j", JSON_CONTENT_TYPE, body, batch=False) == read_outcome("j", body) == result("j")
    event = {"event": COMPLETE, "timestamp": document["timestamp"], "data": document}
    read = read_event(RawEvent(COMPLETE, orjson.dumps(event)))
    assert read is not None
    assert read.data == result("j")


def test_problem_reply_raises_localization_error() -> None:
    """An error reply is recognised by its problem-details content type."""
    body = problem("j", ErrorCode.TOO_LARGE).model_dump_json().encode()
    with pytest.raises(LocalizationError) as caught:
        read_reply("j", PROBLEM_CONTENT_TYPE, body, batch=False)
    assert caught.value.code is ErrorCode.TOO_LARGE
    assert not caught.value.retriable


@pytest.mark.parametrize(
    ("content_type", "body", "message"),
    [
        ("text/plain", b"{}", "content type 'text/plain'"),
        (None, b"{}", "content type None"),
        (JSON_CONTENT_TYPE, b"{}", "not a valid LocalizationResult: .*: Field required"),
        (JSON_CONTENT_TYPE, b"\xff", "not a valid LocalizationResult"),
        (PROBLEM_CONTENT_TYPE, b"{}", "not a valid Problem"),
        (JSON_CONTENT_TYPE, result("other").model_dump_json().encode(), "another job's id, other"),
    ],
)
def test_invalid_reply_raises_bad_reply(content_type: str | None, body: bytes, message: str) -> None:
    """An invalid reply is never returned as a result."""
    with pytest.raises(BadReply, match=message):
        read_reply("j", content_type, body, batch=False)


@pytest.mark.parametrize(
    ("errors", "rate"),
    [
        (None, None),
        ([ProblemError(detail="x", pointer="global/core:sample_rate", expected="fast")], None),
        ([ProblemError(detail="x", pointer="global/core:sample_rate", expected=0)], None),
        ([ProblemError(detail="x", pointer="elsewhere", expected=48000)], None),
        ([ProblemError(detail="x"), *(rate_mismatch("j", 48000.5).errors or [])], 48000.5),
    ],
)
def test_model_rate_is_read_only_from_a_valid_sample_rate_error(
    errors: list[ProblemError] | None, rate: float | None
) -> None:
    """The model's sample rate is read from an error reply only if the error concerns `core:sample_rate`.

    The rate must also be a positive number.
    """
    assert model_rate(problem("j", ErrorCode.SAMPLE_RATE_MISMATCH, errors)) == rate
