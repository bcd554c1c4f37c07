"""Turn pydantic's validation errors into messages for the author of the document."""

import re
from itertools import accumulate
from typing import Any, Final

from pydantic import TypeAdapter, ValidationError
from pydantic_core import ErrorDetails

from heimdall.wire.forms import FORMS, example, fields_at
from heimdall.wire.text import SHOWN_PATTERN

_INTERNAL: Final = re.compile(r"(?:constrained|function|lax|json|is|tagged)-[\w-]+|nullable|\w+\[.*\]")
"""Matches the parts of an error location that are pydantic type names rather than keys of the document."""
_SHAPE: Final = frozenset({"too_long", "too_short"})
"""The pydantic error types for a wrong length, which are reported last.

If a field is a union of tuples of different lengths, pydantic reports a length error for each alternative that does not
match the input. The error from the alternative with the right length is more useful, so it comes first.
"""
_RECURRING_UP_TO: Final = 5
"""Faults that recur in a list are named only while the message has fewer faults than this."""
_DEEPEST: Final = 16
"""Levels of a path that are told apart. No schema is deeper, but a key may contain any number of slashes."""
_TYPE: Final = "_type"
_PATTERN: Final = "string_pattern_mismatch"


def faults(error: ValidationError, limit: int, of: TypeAdapter[Any] | None = None) -> list[tuple[str, str]]:
    """Return (path, message) for the first `limit` errors. A path looks like "a/0/b", and is empty for the root.

    The invalid value is never included, because it may be large or secret.

    Args:
        of: the type of a message from another program. Its faults then show the right form, and a fault that recurs in
            a list takes no other fault's place.
    """
    details = _of_the_matching_type(error.errors(include_url=False, include_input=False, include_context=False))
    details.sort(key=lambda detail: detail["type"] in _SHAPE)
    if of is None:
        return [(_place(detail["loc"]), _wrong(detail)) for detail in details[:limit]]
    found, shown = [], set()
    for detail in _distinct_first(details, limit):
        form = _right_form(detail, of)
        found.append((_place(detail["loc"]), _wrong(detail) + ("" if form in shown else form)))
        shown.add(form)
    return found


def explain(error: ValidationError, limit: int = 1, of: TypeAdapter[Any] | None = None) -> str:
    """Format the first `limit` validation errors as one line; see `faults`."""
    return "; ".join(f"{place}: {wrong}" if place else wrong for place, wrong in faults(error, limit, of))


def _distinct_first(details: list[ErrorDetails], limit: int) -> list[ErrorDetails]:
    """Return one error of each kind, and then some of those that recur in other entries of a list."""
    distinct: dict[object, ErrorDetails] = {}
    recurring = []
    for detail in details:
        kind = detail["type"], tuple(part for part in detail["loc"] if isinstance(part, str))
        if distinct.setdefault(kind, detail) is not detail:
            recurring.append(detail)
    return [*distinct.values(), *recurring[: max(_RECURRING_UP_TO - len(distinct), 0)]][:limit]


def _right_form(error: ErrorDetails, of: TypeAdapter[Any]) -> str:
    """Return the clause that completes pydantic's message about a missing or unknown field, or else nothing."""
    *within, name = error["loc"] or ("",)
    if error["type"] == "missing" and name in FORMS:
        return f", as in {example(str(name))}"
    if error["type"] == "extra_forbidden" and (fields := fields_at(of, within)):
        return f" (the fields here are {', '.join(fields)})"
    return ""


def _of_the_matching_type(details: list[ErrorDetails]) -> list[ErrorDetails]:
    """Drop the type errors of a union's other branches if one branch has a more specific error.

    For example, if a number or a list is allowed, a list with a bad element is not also told to "be a number".
    """
    specific: set[str] = set()
    for detail in details:
        if not detail["type"].endswith(_TYPE):
            specific.update(accumulate(_place(detail["loc"]).split("/", _DEEPEST), "{}/{}".format))
    return [detail for detail in details if not detail["type"].endswith(_TYPE) or _place(detail["loc"]) not in specific]


def _wrong(error: ErrorDetails) -> str:
    if error["type"] == _PATTERN and SHOWN_PATTERN in error["msg"]:
        return "it must not contain control characters, such as a tab or a line break"
    return error["msg"].removeprefix("Value error, ")


def _place(parts: tuple[int | str, ...]) -> str:
    return "/".join(str(part) for part in parts if not (isinstance(part, str) and _INTERNAL.fullmatch(part)))
