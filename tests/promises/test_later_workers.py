"""Tests that the client accepts unknown flags, warnings, error codes and fields from newer workers."""

import json
from pathlib import Path

import pytest
from rich.console import Console

from heimdall import ErrorCode, LocalizationError
from heimdall.client.transport.replies import read_reply
from heimdall.output.problems import describe_error
from tests.support.fake_worker import describe_result

RELEASED = Path(__file__).parent / "released/eab9504"
FIX = {"flags": ["jammed"], "warnings": [{"code": "aurora", "detail": "it glows", "more": 1}], "speed": 3}
PROBLEM = {"code": "quota_2", "type": "urn:heimdall:problem:quota_2", "reason": "monthly", "until": 5}


def stored(kind):
    """Load an outcome that an earlier release stored."""
    return json.loads((RELEASED / f"outcome-{kind}.json").read_text("utf-8"))


def shown(renderable):
    """Render a Rich object as terminal text."""
    console = Console(width=200)
    with console.capture() as capture:
        console.print(renderable)
    return capture.get()


def test_a_fix_with_an_unknown_flag_and_warning_is_read_and_shown():
    """The client keeps and displays a flag and a warning that it does not recognise."""
    document = stored("result") | FIX
    result = read_reply(document["job_id"], "application/json", json.dumps(document).encode(), batch=False)
    assert (result.flags, result.warnings[0].code) == (["jammed"], "aurora")
    assert "jammed" in shown(describe_result("file", result))
    assert "it glows" in shown(describe_result("file", result))


def test_unknown_error_code_raises_a_localization_error():
    """An unknown error code is preserved, and the message suggests that the worker is newer than the client."""
    body = json.dumps(stored("error") | PROBLEM).encode()
    with pytest.raises(LocalizationError) as raised:
        read_reply("short-1", "application/problem+json", body, batch=False)
    error = raised.value
    assert (error.code, error.code.value, error.reason) == ("quota_2", "quota_2", "monthly")
    assert error.code not in list(ErrorCode)
    assert json.loads(error.problem.model_dump_json())["code"] == "quota_2"
    assert "is newer than the client" in shown(describe_error("file", error))


def test_batch_result_with_unknown_fields_keeps_every_prediction():
    """Every prediction of a batch is parsed, even if it has unknown flags, fields or error codes."""
    document = stored("batch")
    document["predictions"] = [document["predictions"][0] | FIX, stored("error") | PROBLEM | {"sample": 1}]
    fix, problem = read_reply(
        document["job_id"], "application/json", json.dumps(document).encode(), batch=True
    ).predictions
    assert (fix.flags, problem.code) == (["jammed"], "quota_2")
