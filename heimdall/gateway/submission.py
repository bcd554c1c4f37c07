"""Convert a request to a job: JSON as on the wire, a SigMF recording as form parts, or other files of IQ."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, Final

import orjson
from fastapi import Request

from heimdall.amqp.job_message import JobMessage, confidence_header, make_job, make_raw_job
from heimdall.gateway.bodies import Body
from heimdall.gateway.problems import GatewayProblem
from heimdall.gateway.query import JobQuery
from heimdall.gateway.tokens import Caller
from heimdall.gateway.uploads import MULTIPART, Form, read_files, read_form
from heimdall.wire.job import JSON_CONTENT_TYPE, MAX_JSON_BODY_BYTES, MAX_SIGMF_HEADER_BYTES, SIGMF_CONTENT_TYPE

_READING: Final = ThreadPoolExecutor(2, "files")
"""Reads uploaded files, two at a time: each may take 400 MiB of memory, if it is compressed."""


async def read_job(request: Request, body: Body, query: JobQuery, caller: Caller, *, batch: bool) -> JobMessage:
    """Parse the job in a request.

    Args:
        request: the POST request.
        body: its unread body.
        query: its parsed query.
        caller: the job is published with this caller's login.
        batch: whether it is a batch job.

    Raises:
        GatewayProblem, CaptureError: the request is not valid.
        ClientDisconnect: the client disconnected.
    """
    kind = request.headers.get("content-type", "").partition(";")[0].strip().lower()
    job_id = request.headers.get("idempotency-key")
    options: dict[str, Any] = {"user_id": caller.user, "job_id": job_id, "session_id": query.session_id}
    if kind == JSON_CONTENT_TYPE:
        return _json_job(await body.read(), query, options, batch=batch)
    if kind == MULTIPART:
        form = read_form(request.headers["content-type"], await body.read())
        return await _form_job(form, query, options, batch=batch)
    given = kind[:100] or "without a Content-Type"
    raise GatewayProblem(
        "unsupported_media_type", f"the body is {given}; it must be {JSON_CONTENT_TYPE} or {MULTIPART}"
    )


def _json_job(body: bytes, query: JobQuery, options: dict[str, Any], *, batch: bool) -> JobMessage:
    if len(body) > MAX_JSON_BODY_BYTES:
        raise GatewayProblem(
            "too_large", f"a JSON body has at most {MAX_JSON_BODY_BYTES} bytes: send the recording as {MULTIPART}"
        )
    headers = _headers(query)
    if batch:
        body, continues = _batch_body(body)
        headers |= {} if continues is None else {"continue_on_error": continues}
    return make_raw_job(body, JSON_CONTENT_TYPE, **options, **headers)


def _batch_body(body: bytes) -> tuple[bytes, bool | None]:
    """Split a batch into the document for the wire and `continue_on_error`, which the wire has as a header."""
    try:
        document = orjson.loads(body)
    except orjson.JSONDecodeError as error:
        raise GatewayProblem("malformed_request", f"the body is not valid JSON: {error}") from None
    if not isinstance(document, dict) or not isinstance(document.get("iq_samples"), list):
        raise GatewayProblem("malformed_request", "the body of a batch must be an object with a list `iq_samples`")
    if "continue_on_error" not in document:
        return body, None
    continues = document.pop("continue_on_error")
    if not isinstance(continues, bool):
        raise GatewayProblem("malformed_request", "continue_on_error must be true or false")
    return orjson.dumps(document), continues


async def _form_job(form: Form, query: JobQuery, options: dict[str, Any], *, batch: bool) -> JobMessage:
    names = set(form)
    if names == {"metadata", "dataset"}:
        return _recording_job(form["metadata"][-1].content, form["dataset"][-1].content, query, options, batch=batch)
    if names in ({"file"}, {"file", "receivers"}):
        reading = partial(_file_job, form, query, options, batch=batch)
        return await asyncio.get_running_loop().run_in_executor(_READING, reading)
    raise GatewayProblem(
        "malformed_request",
        "the parts must be `metadata` and `dataset`, or one or several named `file` with an optional `receivers`",
    )


def _recording_job(
    metadata: bytes, dataset: bytes, query: JobQuery, options: dict[str, Any], *, batch: bool
) -> JobMessage:
    if len(metadata) > MAX_SIGMF_HEADER_BYTES:
        raise GatewayProblem("too_large", f"the metadata has at most {MAX_SIGMF_HEADER_BYTES} bytes")
    if batch and b'"heimdall:samples"' not in metadata:
        raise GatewayProblem("malformed_request", "the metadata of a batch must list its samples in heimdall:samples")
    try:
        sigmf = metadata.decode()
    except UnicodeDecodeError:
        raise GatewayProblem("malformed_request", "the part `metadata` is not valid UTF-8") from None
    return make_raw_job(dataset, SIGMF_CONTENT_TYPE, sigmf=sigmf, **options, **_headers(query))


def _file_job(form: Form, query: JobQuery, options: dict[str, Any], *, batch: bool) -> JobMessage:
    capture = read_files(form, query)
    if batch and not capture.windows:
        raise GatewayProblem("malformed_request", "the recording of a batch must list its samples in heimdall:samples")
    return make_job(
        capture,
        **options,
        confidence=query.confidence or None,
        cache_enabled=query.cache_enabled,
        continue_on_error=query.continue_on_error,
    )


def _headers(query: JobQuery) -> dict[str, Any]:
    return {
        "confidence": confidence_header(query.confidence) if query.confidence else None,
        "cache_enabled": None if query.cache_enabled else False,
        "continue_on_error": None if query.continue_on_error else False,
    }
