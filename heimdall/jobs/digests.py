"""Compute the digest that identifies a job's input: its publisher, content type, metadata and body.

Job bodies are hashed with BLAKE3, because it is fast. Model files are hashed with SHA-256, which any shell can check.
"""

import struct
from collections.abc import Iterator
from itertools import combinations
from typing import Final

from blake3 import blake3
from pydantic import ValidationError

from heimdall.wire.job import JSON_CONTENT_TYPE, MAX_JSON_BODY_BYTES, Arrivals
from heimdall.wire.transmitter import Within

_LENGTH: Final = struct.Struct(">Q")
_LATER_FIELDS: Final = ("session_id", "capture_time", "center_frequency")
"""Fields of an arrival-times job that clients have sent only since release 0.5.0.

Because of these fields, the same job has different input digests when sent by older and newer clients.
"""


def input_digest(publisher: str | None, content_type: str | None, sigmf: str | bytes | None, body_digest: bytes) -> str:
    """Compute the digest of a job's input, which is stored with its outcome as `input_digest`.

    Args:
        publisher: the job's user, as validated by the broker; None if not set.
        sigmf: the job's header `sigmf`.
        body_digest: BLAKE3 of the body, 32 bytes.
    """
    metadata = sigmf.encode() if isinstance(sigmf, str) else sigmf or b""
    user, kind = (publisher or "").encode(), (content_type or "").encode()
    # The lengths keep different inputs from concatenating to the same bytes.
    described = b"".join([_LENGTH.pack(len(part)) + part for part in (user, kind, metadata, body_digest)])
    return f"blake3:{blake3(described).hexdigest()}"


def digest_with(digest: str, within: Within | None) -> str:
    """Extend a job's input digest with its search area, if it has one, since that area affects the fix."""
    return digest if within is None else f"blake3:{blake3((digest + within.model_dump_json()).encode()).hexdigest()}"


def earlier_digests(publisher: str | None, body: bytes) -> Iterator[str]:
    """Yield the digests that an arrival-times job could have had if an older client had sent it.

    They let a job that is retried after a client upgrade match its stored outcome. Other kinds of job yield nothing.
    """
    if len(body) > MAX_JSON_BODY_BYTES:
        return
    try:
        job = Arrivals.model_validate_json(body)
    except ValidationError:
        return
    stated = [name for name in _LATER_FIELDS if getattr(job, name) is not None]
    for count in range(1, len(stated) + 1):
        for omitted in combinations(stated, count):
            earlier_body = job.model_dump_json(exclude=set(omitted), exclude_none=True).encode()
            yield input_digest(publisher, JSON_CONTENT_TYPE, None, blake3(earlier_body).digest())
