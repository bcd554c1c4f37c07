"""Parse `multipart/form-data` (RFC 7578) from a complete body by splitting it at the boundaries."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from python_multipart.multipart import parse_options_header

from heimdall.gateway.problems import GatewayProblem

_PARTS: Final = 130
"""Enough for a collection with the maximum number of receivers: two files for each, and the collection's own."""
_HEAD_BYTES: Final = 8 * 1024
"""Maximum size of a part's header fields, because parsing megabytes of them would block all other requests."""
_BLANK_LINE: Final = b"\r\n\r\n"
_DISPOSITION: Final = b"content-disposition"


@dataclass(frozen=True, slots=True)
class Part:
    """The content of a part, and its file name or None."""

    content: bytes
    filename: str | None


Form = Mapping[str, Sequence[Part]]
"""Parts by name."""


def read_form(content_type: str, body: bytes) -> Form:
    """Parse a form.

    Args:
        content_type: the request's content type, with the boundary.
        body: the complete body.

    Raises:
        GatewayProblem: it is not a valid form, or has too many parts.
    """
    boundary = parse_options_header(content_type)[1].get(b"boundary")
    if not boundary:
        raise _no_form("its Content-Type has no boundary; let the HTTP library set that header")
    # The body may start with a boundary. Text before the first and after the last boundary is ignored (RFC 2046).
    _, *parts = (b"\r\n" + body).split(b"\r\n--" + boundary, _PARTS + 2)
    if len(parts) > _PARTS + 1:
        raise _no_form(f"it has more than {_PARTS} parts")
    if not parts or not parts.pop().startswith(b"--"):
        raise _no_form("it does not end with its boundary")
    form = defaultdict(list)
    for part in parts:
        name, read = _read_part(part)
        form[name].append(read)
    return form


def _read_part(part: bytes) -> tuple[str, Part]:
    end = part.find(_BLANK_LINE, 0, _HEAD_BYTES)
    name, filename = _read_head(part[: max(end, 0)])
    return name, Part(part[end + len(_BLANK_LINE) :], filename)


@lru_cache(maxsize=256)  # Most clients send the same in every request.
def _read_head(head: bytes) -> tuple[str, str | None]:
    """Find the name and the file name in a part's header fields."""
    fields = dict(line.partition(b":")[::2] for line in head.split(b"\r\n"))
    disposition = next((value for field, value in fields.items() if field.strip().lower() == _DISPOSITION), b"")
    _, options = parse_options_header(disposition.strip())
    if b"name" not in options:
        raise _no_form(f"a part has no name in header fields of at most {_HEAD_BYTES} bytes")
    filename = options.get(b"filename")
    return _text(options[b"name"]), None if filename is None else _text(filename)


def _text(name: bytes) -> str:
    return name.decode("utf-8", "replace")


def _no_form(reason: str) -> GatewayProblem:
    return GatewayProblem("malformed_request", f"the body is not valid multipart/form-data: {reason}")
