"""The media type of a job's body, from its `content_type` (RFC 2045, RFC 8259)."""

import re
from typing import Final

from heimdall.wire.job import JSON_CONTENT_TYPE, SIGMF_CONTENT_TYPE

TYPES: Final = (SIGMF_CONTENT_TYPE, JSON_CONTENT_TYPE)
_UTF_8: Final = re.compile(rf'{JSON_CONTENT_TYPE}\s*;\s*charset\s*=\s*("?)utf-?8\1\s*;?', re.ASCII | re.IGNORECASE)
"""HTTP libraries add the charset, although JSON is always UTF-8."""


def media_type(content_type: str | None) -> str:
    """Return one of `TYPES`, or the value unchanged if it is none of them."""
    if content_type in TYPES:
        return content_type
    text = content_type or ""
    if text.lower() in TYPES:
        return text.lower()
    return JSON_CONTENT_TYPE if _UTF_8.fullmatch(text) else text
