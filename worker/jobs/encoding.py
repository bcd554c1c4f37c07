"""Normalise a job's content type, and decompress its body within a size limit."""

import re
import zlib
from typing import Final

from heimdall.errors.jobs import MalformedEnvelope, TooLarge
from heimdall.wire.job import JSON_CONTENT_TYPE, SIGMF_CONTENT_TYPE
from heimdall.wire.problems import ProblemError

TYPES: Final = (SIGMF_CONTENT_TYPE, JSON_CONTENT_TYPE)
_UTF_8: Final = re.compile(rf'{JSON_CONTENT_TYPE}\s*;\s*charset\s*=\s*("?)utf-?8\1\s*;?', re.ASCII | re.IGNORECASE)
"""Matches the JSON content type with the redundant UTF-8 charset parameter that HTTP libraries add."""
GZIP: Final = "gzip"
DEFLATE: Final = "deflate"
PLAIN: Final = frozenset(
    {"", "identity", "binary", "7bit", "8bit", "utf-8", "utf8", "ascii", "us-ascii", "latin-1", "latin1", "iso-8859-1"}
)
"""`content_encoding` values that mean "not compressed". Some libraries, such as Kombu, send a character set."""
_GZIP_BITS: Final = 31
_ZLIB_BITS: Final = 15
_RAW_BITS: Final = -15
_ZLIB_METHOD: Final = 8


def media_type(content_type: str | None) -> str:
    """Normalise a content type to its spelling in `TYPES`. An unsupported type is returned unchanged."""
    if content_type in TYPES:
        return content_type
    text = content_type or ""
    if text.lower() in TYPES:
        return text.lower()
    return JSON_CONTENT_TYPE if _UTF_8.fullmatch(text) else text


def encoding_of(content_encoding: str | None) -> str | None:
    """Return the compression of a body; None if it is not compressed.

    Raises:
        MalformedEnvelope: the encoding is not supported.
    """
    encoding = (content_encoding or "").lower()
    if encoding in PLAIN:
        return None
    if encoding not in {GZIP, DEFLATE}:
        raise MalformedEnvelope(
            f"content_encoding is {content_encoding!r:.140}; it must be {GZIP}, {DEFLATE}, or not set"
        )
    return encoding


def decode_body(body: bytes, encoding: str, limit: int) -> bytes:
    """Decompress a body, stopping as soon as the output exceeds `limit`.

    Args:
        body: the compressed bytes.
        encoding: `gzip` (RFC 1952, one member) or `deflate` (RFC 1950, or RFC 1951 without its header).
        limit: maximum decompressed size, bytes.

    Raises:
        MalformedEnvelope: the stream is not valid, truncated, or followed by more data.
        TooLarge: the decompressed body exceeds the limit.
    """
    stream = zlib.decompressobj(_bits(body, encoding))
    try:
        decoded = stream.decompress(body, limit + 1)
    except zlib.error as error:
        raise MalformedEnvelope(
            f"content_encoding is {encoding}, but the body cannot be decompressed: {error}"
        ) from None
    if len(decoded) > limit:
        raise _too_large(encoding, limit)
    if not stream.eof:
        raise MalformedEnvelope(f"content_encoding is {encoding}, but the compressed body is truncated")
    if stream.unused_data:  # With many members, each would copy all those after it.
        extra = len(stream.unused_data)
        raise MalformedEnvelope(
            f"content_encoding is {encoding}, but {extra} bytes follow the stream: send a single stream"
        )
    return decoded


def _bits(stream: bytes, encoding: str) -> int:
    if encoding == GZIP:
        return _GZIP_BITS
    has_header = len(stream) > 1 and stream[0] & 15 == _ZLIB_METHOD and int.from_bytes(stream[:2], "big") % 31 == 0
    return _ZLIB_BITS if has_header else _RAW_BITS


def _too_large(encoding: str, limit: int) -> TooLarge:
    detail = f"after {encoding} decompression, the body exceeds the limit of {limit} bytes"
    return TooLarge(detail, [ProblemError(detail=detail, pointer="body", expected=limit)])
