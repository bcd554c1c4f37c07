"""A result as the members of its JSON: what locating gives, before it is encoded or parsed."""

from collections.abc import Mapping
from typing import Any

import orjson

from heimdall.wire.result import BatchResult, JobResult, LocalizationResult

Members = dict[str, Any]
"""Members of a JSON object. They may contain arrays, and parts that are encoded already."""


def encode_members(members: Mapping[str, Any]) -> bytes:
    """The JSON."""
    return orjson.dumps(members, option=orjson.OPT_SERIALIZE_NUMPY)


def parse_members(members: Members) -> JobResult:
    """The result that a client reads from the JSON."""
    kind = BatchResult if "predictions" in members else LocalizationResult
    return kind.model_validate_json(encode_members(members))
