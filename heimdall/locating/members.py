"""Encode and parse results that are held as plain dicts of JSON fields ("members")."""

from collections.abc import Mapping
from typing import Any

import orjson

from heimdall.wire.result import BatchResult, JobResult, LocalizationResult

Members = dict[str, Any]
"""The fields of a JSON object. Values may include numpy arrays and pre-encoded JSON fragments."""


def encode_members(members: Mapping[str, Any]) -> bytes:
    """Serialise a result dict as JSON."""
    return orjson.dumps(members, option=orjson.OPT_SERIALIZE_NUMPY)


def parse_members(members: Members) -> JobResult:
    """Convert a result dict to the result object that a client would parse from its JSON."""
    kind = BatchResult if "predictions" in members else LocalizationResult
    return kind.model_validate_json(encode_members(members))
