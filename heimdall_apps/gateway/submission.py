"""Convert an HTTP request to a job. The body is a JSON job, or a form with a SigMF recording or other IQ files."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, nullcontext
from dataclasses import dataclass, replace
from itertools import accumulate
from typing import Any, Final

import numpy as np
import orjson
from fastapi import Request

from heimdall.client.steps import pipeline
from heimdall.client.steps.prepare import job_of
from heimdall.client.transport.job_message import (
    JobMessage,
    confidence_header,
    context_headers,
    make_job,
    make_raw_job,
    truth_headers,
)
from heimdall.client.transport.replies import RawReply
from heimdall.inference.parsing.reading import read_json
from heimdall.inputs.job.capture import Capture, with_time_sigma
from heimdall.inputs.job.transmission import Job, frame_of_job
from heimdall.inputs.text.quantities import parse_within
from heimdall.numerics.geo.local_frame import LocalFrame
from heimdall.wire.context import CONTEXT_HEADER
from heimdall.wire.job import (
    CALLER_HEADER,
    JSON_CONTENT_TYPE,
    MAX_JSON_BODY_BYTES,
    MAX_SIGMF_HEADER_BYTES,
    NO_TRUTH,
    SIGMF_CONTENT_TYPE,
)
from heimdall.wire.sigmf import SampleRange
from heimdall_apps.gateway.bodies import Body
from heimdall_apps.gateway.problems import GatewayProblem
from heimdall_apps.gateway.query import MIN_TIMEOUT_S, JobQuery
from heimdall_apps.gateway.tokens import Caller
from heimdall_apps.gateway.uploads import MULTIPART, Form, read_files, read_form

TRACE_HEADERS: Final = ("traceparent", "tracestate")
"""The W3C Trace Context headers, which are forwarded so that the worker continues the trace."""
_LONGEST_TRACE_HEADER: Final = 512
CONVERSIONS_AT_ONCE: Final = 2
"""Uploads and large JSON bodies that are parsed at a time. Each may need 400 MiB."""
_READING: Final = ThreadPoolExecutor(CONVERSIONS_AT_ONCE, "files")
_PARSED_PER_BYTE: Final = 12
"""Memory of an upload's parsed receivers, for each byte of the SigMF metadata that describes them."""


@dataclass(slots=True)
class Submission:
    """An HTTP request that submits a job.

    Attributes:
        caller: the caller, whose broker credentials are used to publish the job.
        batch: whether the request must be a batch job.
        model_rate: returns the served model's sample rate, or None if the model accepts any rate.
        timeout_s: how long the gateway will wait for the upload's turn, and then for the reply.
        conversions: the gateway's slots for parsing uploads and large JSON bodies.
        upload: what was read from uploaded files, if any, without the samples. It is set by `job`.
        kept_bytes: the memory that the request needs until its reply, without the job's body. It is set by `job`.
        left_s: what remains of `timeout_s` for the reply. It is set by `job`.
    """

    request: Request
    query: JobQuery
    caller: Caller
    batch: bool
    model_rate: Callable[[], Awaitable[float | None]]
    timeout_s: float
    conversions: asyncio.Semaphore
    upload: pipeline.Request | None = None
    kept_bytes: int = 0
    left_s: float = 0.0

    async def job(self, body: Body) -> JobMessage:
        """Read the body, and make the job, which then counts in its place.

        Raises:
            GatewayProblem, CaptureError, JobError: the request is not valid.
            ClientDisconnect: the client disconnected.
        """
        job = await self._job(body)
        metadata_bytes = len(str(job.headers.get("sigmf", "")))
        self.kept_bytes = metadata_bytes * (1 + _PARSED_PER_BYTE if self.upload else 1)
        body.replace(len(job.body) + self.kept_bytes)
        return job

    async def _job(self, body: Body) -> JobMessage:
        content_type = self.request.headers.get("content-type", "")
        kind = content_type.partition(";")[0].strip().lower()
        if kind == JSON_CONTENT_TYPE:
            self.query.refuse_those_of_files()
            content = await self._read(body)
            async with self._converting(body) if len(content) > MAX_JSON_BODY_BYTES else nullcontext():
                return await self._from_json(content)
        if kind == MULTIPART:
            return await self._from_form(read_form(content_type, await self._read(body)), body)
        given = kind[:100] or "without a Content-Type"
        raise GatewayProblem(
            "unsupported_media_type", f"the body is {given}; it must be {JSON_CONTENT_TYPE} or {MULTIPART}"
        )

    def completed(self, reply: RawReply) -> RawReply:
        """Amend a worker's reply with what the gateway found while it read the uploaded files."""
        if self.upload is None or reply.content_type != JSON_CONTENT_TYPE:
            return reply
        (outcome,) = pipeline.after_transport([self.upload], [orjson.loads(reply.body)])
        return replace(reply, body=orjson.dumps(outcome.members))

    async def _read(self, body: Body) -> bytes:
        content = await body.read()
        self._deduct_wait(body)
        return content

    @asynccontextmanager
    async def _converting(self, body: Body) -> AsyncIterator[None]:
        async with body.converting(self.conversions):
            self._deduct_wait(body)
            yield

    def _deduct_wait(self, body: Body) -> None:
        self.left_s = max(self.timeout_s - body.waited_s, MIN_TIMEOUT_S)

    async def _from_json(self, body: bytes) -> JobMessage:
        long = len(body) > MAX_JSON_BODY_BYTES
        body, headers = await _in_thread(self._with_query, body) if long else self._with_query(body)
        if len(body) <= MAX_JSON_BODY_BYTES:
            return self._message(body, JSON_CONTENT_TYPE, **headers)
        # Workers refuse long JSON, because it is slow to parse. As SigMF it is also a fifth of the size.
        recording = await _in_thread(read_json, body, len(body))
        rate = recording.sample_rate or await self.model_rate()
        if rate is None:
            raise GatewayProblem("malformed_request", "the body must state its sample_rate")
        counts = [count for _, count in recording.ranges]
        windows = [
            SampleRange(sample_start=a, sample_count=n) for a, n in zip(accumulate([0, *counts]), counts, strict=False)
        ]
        capture = Capture(
            samples=np.concatenate(recording.body, axis=1),
            sample_rate=rate,
            center_frequency=recording.center_frequency_hz,
            receivers=recording.receivers,
            windows=windows if recording.batch else (),
            transmitter=recording.transmitter,
        )
        if recording.cache_enabled is False:
            headers["cache_enabled"] = False
        return self._from_capture(capture, session_id=self.query.session_id or recording.session_id, **headers)

    def _with_query(self, body: bytes) -> tuple[bytes, dict[str, Any]]:
        """Merge the transmitter properties from the URL's query into a JSON job.

        For a batch job, the body's `continue_on_error` setting also becomes a message header.
        """
        transmitter, headers = self.query.transmitter, {}
        if not (self.batch or transmitter):
            return body, {}
        document = _json_object(body, "the body")
        if self.batch and not isinstance(document.get("iq_samples"), list):
            raise GatewayProblem("malformed_request", "the body of a batch must be an object with a list `iq_samples`")
        if self.batch and "continue_on_error" in document:
            headers["continue_on_error"] = document.pop("continue_on_error")
            if not isinstance(headers["continue_on_error"], bool):
                raise GatewayProblem("malformed_request", "continue_on_error must be true or false")
        if transmitter:
            document["transmitter"] = transmitter.model_dump(exclude_none=True)
        if headers or transmitter:
            body = _json_text(document, "the body")
        return body, headers

    async def _from_form(self, form: Form, body: Body) -> JobMessage:
        if set(form) == {"metadata", "dataset"}:
            self.query.refuse_those_of_files()
            return self._from_sigmf(form["metadata"][-1].content, form["dataset"][-1].content)
        if set(form) in ({"file"}, {"file", "receivers"}):
            async with self._converting(body):
                return await _in_thread(self._from_files, form)
        raise GatewayProblem(
            "malformed_request",
            "the form has the wrong parts: send either `metadata` and `dataset`, or one or more `file` parts and "
            "optionally `receivers`",
        )

    def _from_sigmf(self, metadata: bytes, dataset: bytes) -> JobMessage:
        if len(metadata) > MAX_SIGMF_HEADER_BYTES:
            raise GatewayProblem("too_large", f"the metadata exceeds the limit of {MAX_SIGMF_HEADER_BYTES} bytes")
        if self.batch and b'"heimdall:samples"' not in metadata:
            raise GatewayProblem(
                "malformed_request", "the metadata of a batch must list its windows in heimdall:samples"
            )
        if transmitter := self.query.transmitter:
            document = _json_object(metadata, "the metadata")
            if isinstance(document.get("global"), dict):  # Otherwise the worker says what is wrong.
                document["global"]["heimdall:transmitter"] = transmitter.model_dump(exclude_none=True)
            metadata = _json_text(document, "the metadata")
        try:
            sigmf = metadata.decode()
        except UnicodeDecodeError:
            raise GatewayProblem("malformed_request", "the part `metadata` is not valid UTF-8") from None
        return self._message(dataset, SIGMF_CONTENT_TYPE, sigmf=sigmf)

    def _from_files(self, form: Form) -> JobMessage:
        loaded = read_files(form, self.query)
        capture = with_time_sigma(loaded.capture, self.query.time_sigma_ns)
        if self.batch and not capture.windows:
            raise GatewayProblem(
                "malformed_request", "the recording of a batch must list its windows in heimdall:samples"
            )
        capture = replace(capture, transmitter=self.query.transmitter or capture.transmitter)
        (self.upload,) = pipeline.before_transport([replace(loaded, capture=capture)], {})
        job = self._from_capture(job_of(self.upload.transmission))
        self.upload = _without_samples(self.upload)
        return job

    def _from_capture(self, capture: Job, **headers: Any) -> JobMessage:
        job = make_job(capture, user_id=None)
        return self._message(job.body, job.content_type, **job.headers, **headers)

    def _message(self, body: bytes, content_type: str, **headers: Any) -> JobMessage:
        """Build the job message, with AMQP headers derived from the query and the HTTP headers."""
        query, http_headers = self.query, self.request.headers
        key = http_headers.get("idempotency-key")
        if key and key[0] == key[-1] == '"':  # The IETF's draft of this header prescribes the quotes.
            key = key[1:-1]
        trace = {
            name: http_headers[name]
            for name in TRACE_HEADERS
            if 0 < len(http_headers.get(name, "")) <= _LONGEST_TRACE_HEADER
        }
        from_query: dict[str, Any] = {
            "session_id": query.session_id,
            "priority": query.priority,
            "deadline_ms": int(1000 * (time.time() + self.left_s)) if query.expire else None,
            "confidence": confidence_header(query.confidence or None),
            "cache_enabled": None if query.cache_enabled else False,
            "continue_on_error": None if query.continue_on_error else False,
            **self._truth(content_type),
            "within": self._within(),
            **context_headers(self._context()),
        }
        stated: dict[str, Any] = trace | from_query | headers
        stated[CALLER_HEADER] = self.caller_key
        return make_raw_job(body, content_type, user_id=self.caller.user, job_id=key, **stated)

    @property
    def caller_key(self) -> str:
        """A short key for the token, or for the address of a client without one. It reveals neither."""
        client = self.request.client
        name = client.host if self.caller.anonymous and client else self.caller.name
        return f"{hash(name) & 0xFFFFFFFF:08x}"

    def _context(self) -> str | None:
        """Return the job's context, from the query or from the HTTP header."""
        header = self.request.headers.get(CONTEXT_HEADER)
        if header is None:
            return self.query.context
        if self.query.context is not None:
            raise GatewayProblem("malformed_request", "the context is both in the query and in a header: omit one")
        try:
            return header.encode("latin-1").decode()  # Starlette reads all headers as Latin-1.
        except UnicodeDecodeError:
            raise GatewayProblem("malformed_request", "the header Heimdall-Context is not valid UTF-8") from None

    def _frame(self) -> LocalFrame | None:
        return frame_of_job(self.upload.transmission.job) if self.upload else None

    def _within(self) -> str | None:
        if self.query.within is None:
            return None
        return parse_within(self.query.within, "query/within", self._frame()).model_dump_json(exclude_none=True)

    def _truth(self, content_type: str) -> dict[str, str]:
        """Return the message headers that give the transmitter's true position (ground truth).

        Anonymous callers are not allowed to supply ground truth. Their jobs are published with the gateway's own broker
        credentials, so the workers might trust it.
        """
        if not self.caller.anonymous:
            return truth_headers(self.query.truth, self._frame(), "query/truth")
        if self.query.truth is not None:
            raise GatewayProblem(
                "forbidden",
                "query/truth needs a token with a user, because a ground truth can trigger a model rollback: start the "
                "gateway with --tokens",
            )
        return {"truth": NO_TRUTH} if content_type == SIGMF_CONTENT_TYPE else {}


def _without_samples(upload: pipeline.Request) -> pipeline.Request:
    """Return what is needed to complete an upload's reply. A capture cannot be empty, so it gets one zero sample."""
    capture = upload.transmission.job
    assert isinstance(capture, Capture)
    samples = np.zeros((capture.num_channels, 1), np.complex64)
    described = replace(capture, samples=samples, datatype="cf32_le", channels=None, windows=(), description={})
    return upload._replace(transmission=replace(upload.transmission, job=described))


async def _in_thread[Value](function: Callable[..., Value], *arguments: Any) -> Value:
    return await asyncio.get_running_loop().run_in_executor(_READING, function, *arguments)


def _json_object(text: bytes, what: str) -> dict[str, Any]:
    try:
        document = orjson.loads(text)
    except orjson.JSONDecodeError as error:
        raise GatewayProblem("malformed_request", f"{what} is not valid JSON: {error}") from None
    if not isinstance(document, dict):
        raise GatewayProblem("malformed_request", f"{what} must be a JSON object")
    return document


def _json_text(document: dict[str, Any], what: str) -> bytes:
    try:
        return orjson.dumps(document)
    except orjson.JSONEncodeError:  # orjson reads deeper documents than it writes.
        raise GatewayProblem("malformed_request", f"{what} is nested too deeply") from None
