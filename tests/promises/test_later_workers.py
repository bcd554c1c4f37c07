"""This client reads what later workers may send: unknown flags, warnings, codes, reasons and fields."""

import json
from pathlib import Path

import pytest
from rich.console import Console

from heimdall import ErrorCode, LocalizationError
from heimdall.amqp.replies import read_reply
from heimdall.output.problems import describe_error
from tests.unit.client.fakes import describe_result

RELEASED = Path(__file__).parent / "released/eab9504"
FIX = {"flags": ["jammed"], "warnings": [{"code": "aurora", "detail": "it glows", "more": 1}], "speed": 3}
PROBLEM = {"code": "quota_2", "type": "urn:heimdall:problem:quota_2", "reason": "monthly", "until": 5}


def stored(kind):
    """A released outcome."""
    return json.loads((RELEASED / f"outcome-{kind}.json").read_text("utf-8"))


def shown(renderable):
    """The text on a terminal."""
    console = Console(width=200)
    with console.capture() as capture:
        console.print(renderable)
    return capture.get()


def test_a_fix_with_an_unknown_flag_and_warning_is_read_and_shown():
    """Nothing of it is dropped."""
    document = stored("result") | FIX
    result = read_reply(document["job_id"], "application/json", json.dumps(document).encode(), batch=False)
    assert (result.flags, result.warnings[0].code) == (["jammed"], "aurora")
    assert "jammed" in shown(describe_result("file", result))
    assert "it glows" in shown(describe_result("file", result))


def test_an_unknown_code_is_an_error_of_the_job():
    """It equals its text and no known code, and has a remedy."""
    body = json.dumps(stored("error") | PROBLEM).encode()
    with pytest.raises(LocalizationError) as raised:
        read_reply("short-1", "application/problem+json", body, batch=False)
    error = raised.value
    assert (error.code, error.code.value, error.reason) == ("quota_2", "quota_2", "monthly")
    assert error.code not in list(ErrorCode)
    assert json.loads(error.problem.model_dump_json())["code"] == "quota_2"
    assert "newer than the client" in shown(describe_error("file", error))


def test_a_batch_keeps_every_sample():
    """Whatever is new in its fixes and errors."""
    document = stored("batch")
    document["predictions"] = [document["predictions"][0] | FIX, stored("error") | PROBLEM | {"sample": 1}]
    fix, problem = read_reply(
        document["job_id"], "application/json", json.dumps(document).encode(), batch=True
    ).predictions
    assert (fix.flags, problem.code) == (["jammed"], "quota_2")
