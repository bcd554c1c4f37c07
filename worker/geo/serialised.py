"""Serialise numbers to JSON with templates: many are serialised in one call, and their texts fill the templates.

A result consists almost entirely of numbers, and always has the same structure. Building it from Python objects would
take thousands of them per batch.
"""

from collections.abc import Sequence
from typing import Any, Final

import numpy as np
import orjson
from numpy.typing import NDArray

HOLE: Final = orjson.Fragment(b"%b")
"""Placeholder for a JSON value in a template."""
LIST: Final = orjson.Fragment(b"[%b]")
"""Placeholder for the elements of a list in a template."""


def members(document: dict[str, Any]) -> bytes:
    """The JSON of a document without its braces, to be combined with other members. May contain placeholders."""
    return orjson.dumps(document)[1:-1]


def elements(numbers: Sequence[float | None]) -> bytes:
    """The JSON of a list or plain tuple of Python numbers, without its brackets."""
    return orjson.dumps(numbers)[1:-1]


def row_texts(rows: NDArray[np.float64]) -> list[bytes]:
    """The JSON of each row of an array, without the outermost brackets."""
    depth = rows.ndim
    text = orjson.dumps(np.ascontiguousarray(rows), option=orjson.OPT_SERIALIZE_NUMPY)
    return text[depth:-depth].split(b"]" * (depth - 1) + b"," + b"[" * (depth - 1))
