"""Tests that a completed transmission behaves alike, whether its result came as JSON fields or as an object."""

from dataclasses import replace

import orjson
import pytest

import heimdall
from heimdall.client.steps.complete import CompletedTransmission, Objection, warn
from heimdall.errors import CaptureError
from heimdall.inference.fields.json_fields import encode_members
from heimdall.wire.result import IgnoredReceiver, LocalizationResult
from heimdall.wire.warnings import WarningCode
from tests.support.checkout import ROOT

TABLES = ROOT / "examples/tables"


@pytest.fixture(scope="module")
def located():
    """A transmission that the client has left a receiver out of, and the model's result for it as JSON."""
    first, *_ = heimdall.read_arrivals(TABLES / "arrivals.csv", TABLES / "receivers.csv", time_sigma_ns=100)
    (members,) = heimdall.Locator().answers([(first.job, "one")])
    ignored = (IgnoredReceiver(id="oak", reason="its calibration has expired"),)
    return replace(first, source="buoy", ignored=ignored), encode_members(members)


def test_fields_and_object_give_the_same_completed_result(located):
    """A result that was parsed before a change does not hide that change."""
    transmission, body = located
    answers = orjson.loads(body), LocalizationResult.model_validate_json(body)
    outcomes = [CompletedTransmission(transmission, answer).complete() for answer in answers]
    for outcome in outcomes:
        assert (outcome.result.source, outcome.result.receivers_ignored) == ("buoy", list(transmission.ignored))
        warn([Objection(outcome, {WarningCode.SIGMA_TOO_SMALL: "too small"})])
        assert outcome.result.warnings[-1].detail == outcome.warnings()["sigma_too_small"] == "too small"
        assert outcome.rejected() == []
    assert outcomes[0].result == outcomes[1].result
    assert list(orjson.loads(outcomes[0].json({}))) == list(orjson.loads(outcomes[1].json({})))


def test_failed_transmission_has_no_fields(located):
    """What summarises it is empty, and what needs a result raises its error."""
    outcome = CompletedTransmission(located[0], CaptureError("unreadable")).complete()
    assert (outcome.flags, outcome.warnings(), outcome.rejected()) == ((), {}, [])
    for view in ("members", "result", "result_without_geojson"):
        with pytest.raises(CaptureError, match="unreadable"):
            getattr(outcome, view)
