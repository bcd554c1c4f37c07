"""Compute the digest that identifies a job's input: its publisher, content type, metadata and body.

Job bodies are hashed with BLAKE3, because it is fast. Model files are hashed with SHA-256, which any shell can check.
"""

import struct
from typing import Final

from blake3 import blake3

from heimdall.wire.transmitter import Within

_LENGTH: Final = struct.Struct(">Q")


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
