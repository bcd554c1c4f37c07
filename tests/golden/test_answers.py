"""Tests that replies and events match the golden file in fields, field order and formatting."""

from typing import Any

import orjson
import pytest

from tests.golden.answers import RECORDED, answers

PROSE = {"title", "detail", "reason", "notes"}


def shape(value: Any) -> Any:
    """Return a JSON document's structure, keeping key order but masking floats and free text."""
    if isinstance(value, dict):
        return [(key, None if key in PROSE else shape(inner)) for key, inner in value.items()]
    if isinstance(value, list):
        return [shape(inner) for inner in value]
    return float if isinstance(value, float) else value


def floats(value: Any) -> list[float]:
    """Return all floats in a JSON document, in order."""
    if isinstance(value, float):
        return [value]
    if not isinstance(value, dict | list):
        return []
    inner = value.values() if isinstance(value, dict) else value
    return [number for item in inner for number in floats(item)]


def test_replies_and_events_match_the_golden_file() -> None:
    """Replies match the golden file. Floats are compared at single precision, since CPUs round differently."""
    recorded, current = RECORDED.read_bytes().splitlines(), list(answers())
    assert len(current) == len(recorded)
    for was, now in zip(recorded, current, strict=True):
        before, after = orjson.loads(was), orjson.loads(now)
        assert orjson.dumps(after) == now
        assert shape(after) == shape(before)
        assert floats(after) == pytest.approx(floats(before), rel=1e-5, abs=1e-5)
