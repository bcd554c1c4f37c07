"""Read the IQ of a JSON job without making a Python object of each number.

This is only a short cut for well-formed jobs. It declines anything unusual, and `heimdall.jobs.reading` then reads the
whole document in the ordinary way, which also words every error.
"""

import re
import secrets
from math import prod
from typing import Any, Final, NamedTuple

import numpy as np
import orjson
from numpy.typing import NDArray

try:
    import simdjson
except ImportError:  # It has no wheel for every platform and Python, and must not make installing need a compiler.
    simdjson = None  # type: ignore[assignment, unused-ignore]

_IQ: Final = re.compile(rb'"(iq_data|iq_samples)"\s*:\s*\[')
_NOT_STRUCTURE: Final = b"0123456789+-.eE \t\r\n"
_ROW: Final = re.compile(rb"\[[p,]+\]")
_INTEGER_MINUS_ZERO: Final = re.compile(rb"-0[\s,\]]")
_EXACT_INTEGERS: Final = 2.0**53
_TOKEN: Final = secrets.randbits(62)
"""A number that stands in for the IQ while the rest of a document is parsed. No publisher can know it."""


class JsonIq(NamedTuple):
    """A JSON job.

    Attributes:
        document: the parsed job, whose IQ is a placeholder that passes validation.
        samples: the IQ of each transmission, with the shape (receivers, samples).
    """

    document: dict[str, Any]
    samples: tuple[NDArray[np.complex64], ...]


def read_json_iq(body: bytes) -> JsonIq | None:
    """Parse a JSON job with IQ. Returns None if simdjson is missing, or the IQ is not valid and rectangular."""
    if simdjson is None or (found := _IQ.search(body)) is None:
        return None
    key, start = found[1].decode(), found.end() - 1
    after = [at for at in (body.find(b'"', start), body.find(b"}", start)) if at >= 0]
    end = body.rfind(b"]", start, min(after, default=start)) + 1
    text, is_batch = body[start:end], key == "iq_samples"
    placeholder = [[_TOKEN]] if is_batch else [_TOKEN]
    try:
        document = orjson.loads(body[:start] + orjson.dumps(placeholder) + body[end:])
        if not isinstance(document, dict) or document.get(key) != placeholder:  # Such as a key of an inner object.
            return None
        shapes = _shapes(text, is_batch=is_batch)
        array: Any = simdjson.Parser().parse(text)
        numbers = np.frombuffer(array.as_buffer(of_type="d"), np.float64)
    except (ValueError, TypeError, RuntimeError):
        return None
    if len(numbers) != 2 * sum(map(prod, shapes)) or not _is_read_alike(text, numbers):
        return None
    flat = numbers.astype(np.float32).view(np.complex64)
    parts = np.split(flat, np.cumsum([prod(shape) for shape in shapes[:-1]], dtype=np.intp))
    return JsonIq(document, tuple(part.reshape(shape) for part, shape in zip(parts, shapes, strict=True)))


def _shapes(text: bytes, *, is_batch: bool) -> list[tuple[int, int]]:
    """Return the shape of each transmission, judging only by brackets and commas.

    Each pair becomes `p`, and each row of pairs its length. What remains is a little JSON document of lengths.

    Raises:
        ValueError: the arrays are not rectangular, or hold something other than pairs.
    """
    structure = text.translate(None, _NOT_STRUCTURE)
    if structure.translate(None, b"[],"):
        raise ValueError("not only numbers")
    lengths = orjson.loads(_ROW.sub(_length_of, structure.replace(b"[,]", b"p")))
    shapes = []
    for item in lengths if is_batch else [lengths]:
        rows = item if isinstance(item, list) else [item]
        if not rows or not isinstance(rows[0], int) or rows.count(rows[0]) != len(rows):
            raise ValueError("not rectangular")
        shapes.append((len(rows), rows[0]))
    if not shapes:
        raise ValueError("empty")
    return shapes


def _length_of(row: re.Match[bytes]) -> bytes:
    pairs = row[0].count(b"p")
    if len(row[0]) != 2 * pairs + 1:
        raise ValueError("a number beside the pairs")
    return b"%d" % pairs


def _is_read_alike(text: bytes, numbers: NDArray[np.float64]) -> bool:
    """Return whether every parser gives these values. They differ on huge integers, and on the sign of `-0`."""
    if not np.abs(numbers).max() < _EXACT_INTEGERS:
        return False
    return bool(numbers.all()) or not _INTEGER_MINUS_ZERO.search(text)
