"""Encode and decode the HTTP requests and responses of the benchmarked model servers, without doing I/O.

A server that accepts raw bytes gets each job as a binary frame. The frame holds the lengths of the job id and the
metadata, followed by the id, the metadata and the samples. The response has two lines of JSON: the result and the
event. Neither document contains a line break.
"""

import base64
import struct
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

import orjson

from bench.recipe import Answer, RawJob

_LENGTHS: Final = struct.Struct("<II")
_ELEMENT: Final = struct.Struct("<I")
_ROUND: Final = 512
OCTETS: Final = "application/octet-stream"
JSON: Final = "application/json"
BINARY_HEADER: Final = "Inference-Header-Content-Length"
"""HTTP header that gives the length of the JSON before the binary tensors, in the Open Inference Protocol."""
HEAD, BODY, ANSWER = "head", "body", "answer"
"""Names of the tensors, for servers that use tensors."""


class Request(NamedTuple):
    """Body and headers of an HTTP request."""

    body: bytes
    headers: dict[str, str]


class Dialect(NamedTuple):
    """The request and response format of one model server.

    Attributes:
        path: path for requests.
        ask: encodes the request for one job.
        read: decodes the answer from the body and headers of a response.
    """

    path: str
    ask: Callable[[RawJob], Request]
    read: Callable[[bytes, Mapping[str, str]], Answer]


def pack_job(job: RawJob) -> bytes:
    """Encode a job's id, metadata and samples as one binary frame."""
    job_id, sigmf = job.job_id.encode(), _bytes(job.sigmf)
    return b"".join((_LENGTHS.pack(len(job_id), len(sigmf)), job_id, sigmf, job.body))


def unpack_job(frame: bytes) -> RawJob:
    """Decode a job that was encoded by `pack_job`."""
    id_bytes, sigmf_bytes = _LENGTHS.unpack_from(frame)
    sigmf_at = _LENGTHS.size + id_bytes
    body_at = sigmf_at + sigmf_bytes
    return RawJob(frame[_LENGTHS.size : sigmf_at].decode(), frame[sigmf_at:body_at], frame[body_at:])


def pack_answer(answer: Answer) -> bytes:
    """Encode an answer as two lines of JSON: the result and the event."""
    return answer.result + b"\n" + answer.event


def unpack_answer(lines: bytes) -> Answer:
    """Decode an answer that was encoded by `pack_answer`."""
    result, _, event = lines.partition(b"\n")
    return Answer(result, event)


def _ask_frame(job: RawJob) -> Request:
    return Request(pack_job(job), {"Content-Type": OCTETS})


def _read_lines(body: bytes, _headers: Mapping[str, str]) -> Answer:
    return unpack_answer(body)


def _ask_bento(job: RawJob) -> Request:
    """Encode a job for BentoML's batchable API, as a JSON list that holds one base64 string."""
    return Request(b'{"jobs":["' + base64.b64encode(pack_job(job)) + b'"]}', {"Content-Type": JSON})


def _read_bento(body: bytes, _headers: Mapping[str, str]) -> Answer:
    return unpack_answer(orjson.loads(body)[0].encode())


def _ask_mlserver(job: RawJob) -> Request:
    """Encode a job for MLServer, as an Open Inference Protocol JSON request with one base64 BYTES element."""
    head = b'{"inputs":[{"name":"head","shape":[1,1],"datatype":"BYTES",'
    data = b'"parameters":{"content_type":"base64"},"data":["' + base64.b64encode(pack_job(job)) + b'"]}]}'
    return Request(head + data, {"Content-Type": JSON})


def _read_mlserver(body: bytes, _headers: Mapping[str, str]) -> Answer:
    return unpack_answer(orjson.loads(body)["outputs"][0]["data"][0].encode())


def _ask_triton(job: RawJob) -> Request:
    """Encode a job for Triton as two binary tensors: one for the id and metadata, and one for the samples.

    Triton only batches requests of equal shapes, so the first tensor is padded to a multiple of 512 bytes.
    """
    head = pack_job(job._replace(body=b""))
    head += bytes(-len(head) % _ROUND)
    document = {
        "inputs": [_uint8(HEAD, len(head)), _uint8(BODY, len(job.body))],
        "outputs": [{"name": ANSWER, "parameters": {"binary_data": True}}],
    }
    header = orjson.dumps(document)
    return Request(header + head + job.body, {"Content-Type": OCTETS, BINARY_HEADER: str(len(header))})


def _read_triton(body: bytes, headers: Mapping[str, str]) -> Answer:
    return unpack_answer(body[int(headers[BINARY_HEADER]) + _ELEMENT.size :])


def _uint8(name: str, size: int) -> dict[str, object]:
    return {"name": name, "datatype": "UINT8", "shape": [1, size], "parameters": {"binary_data_size": size}}


def _bytes(text: str | bytes) -> bytes:
    return text.encode() if isinstance(text, str) else text


DIALECTS: Final[dict[str, Dialect]] = {
    "mosec": Dialect("/inference", _ask_frame, _read_lines),
    "litserve": Dialect("/predict", _ask_frame, _read_lines),
    "bentoml": Dialect("/locate", _ask_bento, _read_bento),
    "mlserver": Dialect("/v2/models/locate/infer", _ask_mlserver, _read_mlserver),
    "pytriton": Dialect("/v2/models/locate/infer", _ask_triton, _read_triton),
}
