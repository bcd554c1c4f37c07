"""Tests that a publisher's own headers never fail a job, as the wire protocol's page promises."""

import json
import random
from datetime import UTC, datetime
from decimal import Decimal

import pytest

from heimdall.wire.job import JobHeaders

STRICT = {
    *("session_id", "capture_time", "deadline_ms", "confidence", "cache_enabled", "continue_on_error"),
    *("answer", "sigmf", "claim"),
}
READ_TODAY = {field.alias or name for name, field in JobHeaders.model_fields.items()}
ADDED = {name for name in READ_TODAY - STRICT if not name.startswith("heimdall-")}
SCALARS = [None, True, 17, -(2**40), 1.5, Decimal("2.5"), "", "roof", "ü" * 999, bytearray(b"\xff"), datetime.now(UTC)]
DOCUMENTS = [
    None,
    5,
    [1],
    [1, 2],
    [1e308, -1e308],
    ["a", "b"],
    {},
    {"radius": -1},
    {"radius_m": 50},
    {"type": "Point"},
]


def random_value(rng):
    """Return a random value that can be sent as an AMQP header."""
    value = rng.choice([rng.choice(SCALARS), json.dumps(rng.choice(DOCUMENTS))])
    return rng.choice([value, value, [value, value], {"radius": value}])


def test_newly_added_headers_have_the_heimdall_prefix():
    """New job headers must start with `heimdall-`, except for three that predate this rule."""
    assert sorted(ADDED) == ["frame", "truth", "within"]


@pytest.mark.parametrize("seed", range(3))
async def test_arbitrary_values_in_newer_headers_do_not_affect_the_fix(jobs, seed):
    """A job gets the same fix when unknown or recently added headers hold values of any type."""
    rng, names = random.Random(seed), [*sorted(ADDED), "unparsed", "warnings", "site", "source"]
    names += ["truth_sigma_m", "heimdall-truth-sigma-m"]
    position = (await jobs.locate()).json["position"]
    cases = [{name: random_value(rng) for name in rng.sample(names, 3)} for _ in range(50)]
    sent = [await jobs.publish(headers=headers) for headers in cases]
    for headers, correlation_id in zip(cases, sent, strict=True):
        assert (await jobs.reply(correlation_id)).json.get("position") == position, headers


async def test_an_ignored_header_is_named_in_a_warning(jobs):
    """An invalid optional header causes a warning but no quality flag, and the other headers still apply."""
    result = (await jobs.locate(headers={"frame": 17, "session_id": "van"})).json
    (warning,) = result["warnings"]
    assert (warning["code"], "`frame`" in warning["detail"]) == ("header_ignored", True)
    assert (result["session_id"], result["flags"]) == ("van", (await jobs.locate()).json["flags"])
