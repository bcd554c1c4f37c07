"""Explain pydantic's validation errors to the document's author."""

import re
from typing import Final

from pydantic import ValidationError
from pydantic_core import ErrorDetails

from heimdall.wire.text import SHOWN_PATTERN

_INTERNAL: Final = re.compile(r"(?:constrained|function|lax|json|is|tagged)-[\w-]+|nullable|\w+\[.*\]")
"""Parts of a location that name pydantic's types and not the document's keys."""
_SHAPE: Final = frozenset({"too_long", "too_short"})
"""Of a value that may have several lengths, these say least: the others name what is wrong in it."""
_TYPE: Final = "_type"
_PATTERN: Final = "string_pattern_mismatch"


def faults(error: ValidationError, limit: int) -> list[tuple[str, str]]:
    """The first errors in a document: the place of each ("a/0/b"; empty for the whole), and what is wrong.

    The value is not repeated, because it may be large or secret.
    """
    found = _of_the_matching_type(error.errors(include_url=False, include_input=False, include_context=False))
    found.sort(key=lambda one: one["type"] in _SHAPE)
    return [(_place(one["loc"]), _wrong(one)) for one in found[:limit]]


def explain(error: ValidationError, limit: int = 1) -> str:
    """The first errors in one line."""
    return "; ".join(f"{place}: {wrong}" if place else wrong for place, wrong in faults(error, limit))


def _of_the_matching_type(found: list[ErrorDetails]) -> list[ErrorDetails]:
    """Drop "should be a number" about a list with a fault of its own, where a number or a list is allowed."""
    others = [f"{_place(one['loc'])}/" for one in found if not one["type"].endswith(_TYPE)]
    return [
        one
        for one in found
        if not one["type"].endswith(_TYPE) or not any(other.startswith(f"{_place(one['loc'])}/") for other in others)
    ]


def _wrong(error: ErrorDetails) -> str:
    if error["type"] == _PATTERN and SHOWN_PATTERN in error["msg"]:
        return "it must not contain control characters, such as a tab or a line break"
    return error["msg"].removeprefix("Value error, ")


def _place(parts: tuple[int | str, ...]) -> str:
    return "/".join(str(part) for part in parts if not (isinstance(part, str) and _INTERNAL.fullmatch(part)))
