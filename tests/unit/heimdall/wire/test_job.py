import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import ValidationError

from heimdall.wire.job import DEFAULT_CONFIDENCE, JOB_ID, JobHeaders, JsonJob


def test_headers_have_defaults():
    """Without headers, a job gets the default ellipses and may use the cache."""
    headers = JobHeaders()
    assert headers.confidences == DEFAULT_CONFIDENCE == (0.68, 0.95)
    assert headers.cache_enabled
    assert headers.continue_on_error
    assert headers.session_id is None
    assert headers.deadline_ms is None


def test_unknown_headers_are_ignored():
    """A job may carry headers that were added by other systems."""
    assert JobHeaders.model_validate({"traceparent": "00-…", "CC": ["x"]}) == JobHeaders()


@given(st.lists(st.floats(1e-9, 0.999), min_size=1, max_size=8))
def test_confidence_levels_are_deduplicated_in_order(requested):
    """Confidence levels keep their requested order, with duplicates removed."""
    confidences = JobHeaders(confidence=requested).confidences
    assert set(confidences) == set(requested)
    assert len(set(confidences)) == len(confidences)
    assert confidences[0] == requested[0]
    assert [requested.index(c) for c in confidences] == sorted(requested.index(c) for c in confidences)


def test_single_confidence_level_may_be_a_scalar():
    """A single confidence level does not have to be wrapped in a list."""
    assert JobHeaders(confidence=0.5).confidences == (0.5,)


@pytest.mark.parametrize(
    "headers",
    [
        {"confidence": 0},
        {"confidence": 0.9991},
        {"confidence": -0.5},
        {"confidence": float("nan")},
        {"confidence": float("inf")},
        {"confidence": []},
        {"confidence": [0.5, 1.0]},
        {"confidence": [0.5] * 9},
        {"confidence": "high"},
        {"deadline_ms": -1},
        {"deadline_ms": 1.5},
        {"deadline_ms": "soon"},
        {"session_id": ""},
        {"session_id": "x" * 129},
        {"session_id": 5},
        {"capture_time": "yesterday"},
        {"capture_time": 1_600_000_000},
        {"cache_enabled": "perhaps"},
        {"continue_on_error": 7},
        {"sigmf": 5},
    ],
)
def test_invalid_header_is_rejected_and_named_in_the_error(headers):
    """Header values must be within the limits given in docs/wire.md."""
    with pytest.raises(ValidationError) as caught:
        JobHeaders.model_validate(headers)
    assert {error["loc"][0] for error in caught.value.errors()} == set(headers)


@given(st.from_regex(r"[A-Za-z0-9._-]{1,128}", fullmatch=True))
def test_valid_job_ids_are_accepted(job_id):
    """A job id consists of 1 to 128 letters, digits, dots, underscores and hyphens."""
    assert JOB_ID.fullmatch(job_id)


@pytest.mark.parametrize("job_id", ["", "a" * 129, "a b", "a/b", "a\n", "é", "a:b", "a*", "a\x00"])
def test_invalid_job_ids_are_rejected(job_id):
    """A job id is rejected if it contains a line break or characters that could address another storage key."""
    assert not JOB_ID.fullmatch(job_id)


def test_json_job_rejects_unknown_fields():
    """Misspelt fields are errors instead of being ignored."""
    with pytest.raises(ValidationError, match="sample_rte"):
        JsonJob.model_validate({"iq_data": [[0, 0]], "sample_rte": 1})


@pytest.mark.parametrize(
    "changes",
    [
        {"iq_data": []},
        {"iq_data": {"i": [1]}},
        {"iq_samples": []},
        {"iq_samples": [[]]},
        {"sample_rate": 0},
        {"sample_rate": 1e13},
        {"receivers": []},
        {"session_id": ""},
    ],
)
def test_invalid_field_of_a_json_job_is_rejected(changes):
    """Empty lists and impossible sample rates are rejected before the samples are checked."""
    with pytest.raises(ValidationError) as caught:
        JsonJob.model_validate({"iq_data": [[0, 0]]} | changes)
    assert caught.value.errors()[0]["loc"][0] in changes
