"""Complete the OpenAPI document with the parts that FastAPI cannot derive."""

from typing import Any, Final

import orjson
from fastapi import FastAPI
from fastapi.openapi.utils import get_openapi
from pydantic import BaseModel
from pydantic.json_schema import models_json_schema

from heimdall.wire.control import CommandReply
from heimdall.wire.job import JOB_ID, JSON_CONTENT_TYPE, PROBLEM_CONTENT_TYPE, Arrivals, JsonJob
from heimdall.wire.problems import ErrorCode
from heimdall.wire.result import BatchResult, LocalizationResult
from heimdall_apps.gateway.listing import GEOJSON_CONTENT_TYPE
from heimdall_apps.gateway.problems import TABLE
from heimdall_apps.gateway.query import JobQuery
from heimdall_apps.gateway.workers import ReloadOrder

SECURED: Final[dict[str, Any]] = {"security": [{"bearer": []}]}
"""The OpenAPI security requirement for routes that need a bearer token."""
_BEARER: Final = {"type": "http", "scheme": "bearer", "description": "One of the gateway's tokens."}
_REF: Final = "#/components/schemas/"
_WIRE: Final[tuple[type[BaseModel], ...]] = (
    BatchResult,
    CommandReply,
    JsonJob,
    LocalizationResult,
    ReloadOrder,
    Arrivals,
)

_HEALTH: Final = {
    "type": "object",
    "required": ["status", "problems"],
    "properties": {
        "status": {"enum": ["ok", "unavailable"]},
        "problems": {"type": "array", "items": {"type": "string"}},
        "model_ready": {"type": "boolean"},
        **{name: {"type": "string"} for name in ("service", "version", "timestamp")},
    },
}
_FILE: Final = {"type": "string", "format": "binary"}
_FORM: Final = {
    "type": "object",
    "description": "Either `metadata` and `dataset`, or `file` with an optional `receivers`.",
    "properties": {
        "metadata": _FILE | {"description": "The recording's SigMF metadata, as JSON. Send it with `dataset`."},
        "dataset": _FILE | {"description": "The recording's SigMF dataset (the samples)."},
        "file": {
            "type": "array",
            "minItems": 1,
            "items": _FILE,
            "description": "Instead of those two: the files of one recording, in a format of `heimdall formats`.",
        },
        "receivers": _FILE | {"description": "With `file`: the receiver table, as CSV or GeoJSON, instead of `rx`."},
    },
    "additionalProperties": False,
    "oneOf": [{"required": ["metadata", "dataset"]}, {"required": ["file"]}],
}
"""The body of an upload. Swagger UI shows fields only for `properties` at the top level."""
ID_PATTERN: Final = f"^{JOB_ID.pattern}$"
"""Pattern of job ids."""
_KEY: Final = {
    "name": "Idempotency-Key",
    "in": "header",
    "description": (
        "The job id. Default: a new one. Repeating a request with the same key and body returns the same response."
    ),
    "schema": {"type": "string", "pattern": f'^({JOB_ID.pattern}|"{JOB_ID.pattern}")$'},
}
_IQ: Final = [[0.51, 0.02], [0.43, 0.29], [0.2, 0.47], [-0.09, 0.5]]
_ARRIVALS: Final = [
    {"id": name, "geolocation": {"type": "Point", "coordinates": at}, "arrival_ns": arrival_ns, "time_sigma_ns": 50}
    for name, at, arrival_ns in (
        ("Venaria", [7.625, 45.135], 28932),
        ("Settimo", [7.77, 45.138], 33492),
        ("Moncalieri", [7.685, 45.0], 25950),
        ("Rivoli", [7.52, 45.07], 43606),
        ("Chieri", [7.823, 45.012], 41937),
    )
]
"""The travel times from 45.07° N 7.686° E. They are small numbers, because JavaScript would round Unix nanoseconds."""
_FORM_ONLY: Final = "This shows only the form of the body. A model needs hundreds of pairs of I and Q, or more."
_EXAMPLES: Final = {
    "JsonJob": {
        "arrivals": {
            "summary": "Times of arrival",
            "description": "A transmitter in the centre of Turin. The built-in model of `heimdall up` locates it.",
            "value": {"receivers": _ARRIVALS, "session_id": "example"},
        },
        "iq": {
            "summary": "IQ samples (form only)",
            "description": _FORM_ONLY,
            "value": {"iq_data": _IQ, "sample_rate": 48000},
        },
    },
    "JsonBatch": {
        "iq": {"summary": "IQ samples (form only)", "description": _FORM_ONLY, "value": {"iq_samples": [_IQ, _IQ]}}
    },
}
_TEXTS: Final = {
    400: "The request is not valid",
    401: "A valid bearer token is required",
    403: "Not allowed",
    404: "Not found for this caller",
    408: "The body arrived too slowly",
    409: "The request conflicts with the current state",
    413: "The request is too large",
    415: "The body's media type is not supported",
    422: "The model does not accept this input",
    429: "Too many requests, or the queue is full",
    500: "The worker failed on this job",
    502: "The worker's reply is not valid",
    503: TABLE["unavailable"].title,
    504: "No reply in time",
}


def ref(name: str) -> dict[str, Any]:
    """Return a `$ref` to a schema in the OpenAPI components."""
    return {"$ref": _REF + name}


def answers(
    schema: dict[str, Any] | None, *statuses: int, content_type: str = JSON_CONTENT_TYPE
) -> dict[int | str, Any]:
    """Describe a route's responses: 200 with the given schema, and a problem document for each error status."""
    good = {"description": "The answer", "content": {content_type: {"schema": schema or {}}}}
    problem = {PROBLEM_CONTENT_TYPE: {"schema": ref("Problem")}}
    problems: dict[int | str, Any] = {
        status: {"description": _TEXTS[status], "content": problem} for status in statuses
    }
    return {200: good} | problems


def outcome_answers(schema: dict[str, Any], *statuses: int) -> dict[int | str, Any]:
    """Describe the responses of the endpoint that looks up a finished job. Status 200 carries its result or error."""
    responses = answers(schema, *statuses)
    responses[200]["content"][PROBLEM_CONTENT_TYPE] = {"schema": ref("Problem")}
    return responses


def list_answers(result: dict[str, Any], *statuses: int) -> dict[int | str, Any]:
    """Describe the responses of the endpoint that lists results, as JSON or as GeoJSON."""

    def page(member: str, item: dict[str, Any]) -> dict[str, Any]:
        more = {"type": ["string", "null"], "description": "The `cursor` of the next page; null on the last."}
        properties = {member: {"type": "array", "items": item}, "next": more}
        return {"type": "object", "required": list(properties), "properties": properties}

    responses = answers(page("results", result), *statuses)
    responses[200]["content"][GEOJSON_CONTENT_TYPE] = {"schema": page("features", {"type": "object"})}
    return responses


def health_answers() -> dict[int | str, Any]:
    """Describe the responses of a health endpoint."""
    content: Any = {JSON_CONTENT_TYPE: {"schema": ref("Health")}}
    texts: dict[int | str, str] = {200: "Yes", 503: "No"}
    return {status: {"description": text, "content": content} for status, text in texts.items()}


def job(schema: str) -> dict[str, Any]:
    """Describe the parameters and the request body of a job submission."""
    either = {"anyOf": [ref(schema), ref("Arrivals")]} if schema == "JsonJob" else ref(schema)
    json = {"schema": either, "examples": _EXAMPLES[schema]}
    content = {JSON_CONTENT_TYPE: json, "multipart/form-data": {"schema": _FORM}}
    return {"parameters": [*_query(), _KEY], "requestBody": {"required": True, "content": content}} | SECURED


def _query() -> list[dict[str, Any]]:
    """Describe the fields of `JobQuery` as OpenAPI query parameters."""
    return [_parameter(name, schema) for name, schema in JobQuery.model_json_schema()["properties"].items()]


def _parameter(name: str, schema: dict[str, Any]) -> dict[str, Any]:
    """Describe a query parameter, with its default only in words.

    Swagger UI would send the default, which is not the same as leaving it out: `start_s` is refused without a file.
    """
    description, default = schema.pop("description"), schema.pop("default", None)
    if default not in (None, []):
        description += f" Default: `{orjson.dumps(default).decode()}`."
    return {"name": name, "in": "query", "description": description, "schema": schema}


def optional_body(schema: str) -> dict[str, Any]:
    """Describe an optional JSON request body."""
    return {"requestBody": {"required": False, "content": {JSON_CONTENT_TYPE: {"schema": ref(schema)}}}}


def describe(app: FastAPI, *, secured: bool) -> dict[str, Any]:
    """Build the OpenAPI document."""
    document = get_openapi(title=app.title, version=app.version, description=app.description, routes=app.routes)
    document["servers"] = [{"url": ".", "description": "This gateway, also behind a proxy that adds a prefix."}]
    components = document.setdefault("components", {})
    components["schemas"] = components.get("schemas", {}) | _schemas()
    for path in document["paths"].values():
        for operation in path.values():
            _correct(operation, secured=secured)
    if secured:
        components["securitySchemes"] = {"bearer": _BEARER}
    for unused in ("HTTPValidationError", "ValidationError"):
        components["schemas"].pop(unused, None)
    return document


def _correct(operation: dict[str, Any], *, secured: bool) -> None:
    unprocessable = str(operation["responses"].get("422"))
    if "HTTPValidationError" in unprocessable:  # Invalid parameters are answered with 400 instead.
        del operation["responses"]["422"]
    if not secured:
        operation.pop("security", None)


def _only(field: str, other: str) -> dict[str, Any]:
    return {"required": [field], "properties": {field: {"type": "array"}, other: {"type": "null"}}}


def _schemas() -> dict[str, Any]:
    _, wire = models_json_schema([(model, "validation") for model in _WIRE], ref_template=_REF + "{model}")
    schemas: dict[str, Any] = wire["$defs"]
    schemas["WireProblem"] = problem = schemas.pop("Problem")
    codes = {
        "type": "string",
        "examples": sorted({*ErrorCode, *TABLE}),
        "description": "The kind of problem. Accept unknown values, because later releases may add some.",
    }
    both = {"description": "RFC 9457 problem details, of a worker or of the gateway."}
    either = problem | both | {"properties": problem["properties"] | {"code": codes}}
    predictions = schemas["BatchResult"]["properties"]["predictions"]["items"]["anyOf"]
    schemas["BatchResult"]["properties"]["predictions"]["items"]["anyOf"] = [
        ref("WireProblem") if schema == ref("Problem") else schema for schema in predictions
    ]
    single = schemas["JsonJob"] | {"oneOf": [_only("iq_data", "iq_samples"), _only("iq_samples", "iq_data")]}
    fields = single["properties"] | {"continue_on_error": {"type": "boolean"}}
    batch = schemas["JsonJob"] | {"properties": fields, "allOf": [_only("iq_samples", "iq_data")]}
    return schemas | {"JsonJob": single, "JsonBatch": batch, "Problem": either, "Health": _HEALTH}
