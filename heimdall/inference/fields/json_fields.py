"""Results as plain dicts of JSON fields, which take a fraction of the time of result objects to build.

`heimdall.wire.result` describes the fields. Their values here may be numpy arrays, or JSON that is encoded already.
"""

from collections.abc import Mapping, Sequence
from typing import Any, TypedDict

import orjson

from heimdall.numerics.geo.ellipse import Covariance
from heimdall.wire.warnings import Warnings, flags_of

Json = dict[str, Any]


class WarningMembers(TypedDict):
    """A `FixWarning`."""

    code: str
    detail: str


class FixMembers(TypedDict, total=False):
    """A `Fix`. The fields that are empty may be absent."""

    position: dict[str, float]
    covariance_m2: Covariance
    uncertainty: dict[str, float]
    ellipse: dict[str, float]
    ellipses: list[dict[str, float]]
    confidence: float | None
    geojson: Json
    receivers_used: list[Json]
    receivers_ignored: list[dict[str, str]]
    receiver_levels: list[Json]
    flags: Sequence[str]
    warnings: Sequence[WarningMembers]
    quality: Json | None
    cache_hit: bool
    arrivals: list[Json]
    signal: Json | None
    path: Json | None
    second_position: Json | None
    candidates: list[Json]
    within: Json | None
    local_position: Json | None


class Members(FixMembers, total=False):
    """A `LocalizationResult` or a `BatchResult`, or one of the latter's predictions."""

    job_id: str
    session_id: str | None
    capture_time: str | None
    timestamp: str
    age_ms: float | None
    model: Mapping[str, str]
    model_version: str
    center_frequency_hz: float | None
    input_digest: str
    publisher: str | None
    context: Json
    source: str
    pooled: int
    sample: int
    predictions: list[Members]
    total_time_ms: float
    samples_per_second: float
    inference_time_ms: float
    timings_ms: dict[str, float]


def attach_warnings(fix: FixMembers, warnings: Warnings, *, with_flags: bool = True) -> None:
    """Add warnings to a fix wherever its readers look: to `warnings`, `flags`, the quality's notes and the GeoJSON."""
    if not warnings:
        return
    earlier = fix.get("warnings", ())
    fix["warnings"] = [*earlier, *(WarningMembers(code=code.value, detail=text) for code, text in warnings.items())]
    if with_flags:
        fix["flags"] = list(dict.fromkeys([*fix["flags"], *flags_of(warnings)]))
    if quality := fix.get("quality"):
        notes = [*(warning["detail"] for warning in fix["warnings"]), *quality["notes"]]
        fix["quality"] = {**quality, "notes": list(dict.fromkeys(notes))}
    mark_geojson(fix)


def mark_geojson(fix: FixMembers) -> None:
    """Copy a flagged fix's flags and warnings into its GeoJSON features, which are often used without the result."""
    if flags := [flag for flag in fix["flags"] if flag != "stale"]:  # That flag is not about quality.
        warnings = "; ".join(warning["detail"] for warning in fix.get("warnings", ()))
        for feature in fix["geojson"].get("features", ()):
            feature["properties"] |= {"flags": "; ".join(flags), "warnings": warnings}


def encode_members(members: Mapping[str, Any]) -> bytes:
    """Serialise a result dict as JSON."""
    return orjson.dumps(members, option=orjson.OPT_SERIALIZE_NUMPY)
