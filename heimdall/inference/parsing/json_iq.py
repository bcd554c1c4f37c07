"""Read the IQ of a JSON job without making a Python object of each number.

This is only a short cut for well-formed jobs. It declines anything unusual, and `heimdall.inference.parsing.reading`
then reads the whole document in the ordinary way, which also words every error.
"""

import re
import secrets
from functools import lru_cache
from itertools import accumulate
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
_KNOWN_BYTES: Final = 1 << 19
_PAIR: Final = b"[,]"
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
    except ValueError, TypeError, RuntimeError:
        return None
    with np.errstate(over="ignore"):
        components = numbers.astype(np.float32)
    if len(numbers) != 2 * sum(map(prod, shapes)) or not _is_read_alike(components):
        return None
    components += 0.0  # Parsers differ on the sign of `-0`, so every zero becomes positive.
    flat = components.view(np.complex64)
    ends = accumulate(map(prod, shapes))
    return JsonIq(
        document, tuple(flat[end - prod(shape) : end].reshape(shape) for shape, end in zip(shapes, ends, strict=True))
    )


def _shapes(text: bytes, *, is_batch: bool) -> list[tuple[int, int]]:
    """Return the shape of each transmission, judging only by brackets and commas.

    Raises:
        ValueError: the arrays are not rectangular, or hold something other than pairs.
    """
    structure = text.translate(None, _NOT_STRUCTURE)
    return (_known_shapes if len(structure) <= _KNOWN_BYTES else _read_shapes)(structure, is_batch=is_batch)


def _read_shapes(structure: bytes, *, is_batch: bool) -> list[tuple[int, int]]:
    shapes, items, at = [], [], int(is_batch)
    while at < len(structure):
        shape, item = _implied_item(structure, at)
        shapes.append(shape)
        items.append(item)
        at += len(item) + 1
    if not items or structure != (_array(items) if is_batch else items[0]):
        raise ValueError("not rectangular arrays of pairs")
    return shapes


_known_shapes = lru_cache(maxsize=8)(_read_shapes)
"""The jobs of one source have the same shape, and so the same brackets and commas."""


def _implied_item(structure: bytes, at: int) -> tuple[tuple[int, int], bytes]:
    """Guess a transmission's shape from where its first row and its last row end.

    Returns:
        The shape, and the brackets and commas that a transmission of this shape has.
    """
    has_rows = structure.startswith(b"[[[", at)
    row_at = at + has_rows
    pairs = (structure.index(b"]]", row_at) + 1 - row_at) // (len(_PAIR) + 1)
    row = b"[" + (_PAIR + b",") * (pairs - 1) + _PAIR + b"]"
    if not has_rows:
        return (1, pairs), row
    rows = (structure.index(b"]]]", at) + 2 - at) // (len(row) + 1)
    return (rows, pairs), _array([row] * rows)


def _array(items: list[bytes]) -> bytes:
    return b"[" + b",".join(items) + b"]"


def _is_read_alike(components: NDArray[np.float32]) -> bool:
    """Return whether every parser gives these values. They differ on huge integers."""
    return bool(-_EXACT_INTEGERS < components.min() <= components.max() < _EXACT_INTEGERS)
