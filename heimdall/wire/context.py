"""A job's context: the publisher's own fields, which come back in its result, its error and its events."""

from typing import Annotated, Any, Final

import orjson
from pydantic import BeforeValidator, Field, WithJsonSchema
from pydantic_core import from_json

CONTEXT_HEADER: Final = "heimdall-context"
MAX_CONTEXT_BYTES: Final = 1024
_MAX_DEPTH: Final = 32
"""Levels of nesting in a context. Some JSON parsers stop at 64, and an event adds levels of its own."""


def read_context(text: object) -> dict[str, Any]:
    """Parse a context, and check that it can be returned unchanged.

    Raises:
        ValueError: it is not the JSON text of an object, or exceeds a limit.
    """
    expected = 'must be a JSON object as text, such as {"task": 7}'
    if not isinstance(text, str):
        raise ValueError(expected)  # noqa: TRY004 - pydantic reports only this type
    if (size := len(text.encode())) > MAX_CONTEXT_BYTES:
        raise ValueError(f"has {size} bytes; the limit is {MAX_CONTEXT_BYTES}")
    try:
        context = orjson.loads(text)
    except orjson.JSONDecodeError as error:
        raise ValueError(f"{expected}: {error}") from None
    if not isinstance(context, dict):
        raise ValueError(expected)  # noqa: TRY004
    if _is_deeper(context, _MAX_DEPTH):
        raise ValueError(f"is nested more than {_MAX_DEPTH} levels deep")
    if context != from_json(text):  # orjson rounds such integers, and pydantic does not.
        raise ValueError("has an integer of more than 64 bits: write it as a string")
    return context


def _is_deeper(value: Any, levels: int) -> bool:
    if not isinstance(value, dict | list):
        return False
    members = value.values() if isinstance(value, dict) else value
    return levels == 0 or any(_is_deeper(member, levels - 1) for member in members)


ContextText = Annotated[
    dict[str, Any],
    BeforeValidator(read_context),
    WithJsonSchema({"type": "string", "maxLength": MAX_CONTEXT_BYTES, "contentMediaType": "application/json"}),
]
"""A context as a job states it."""
ReturnedContext = Annotated[
    dict[str, Any] | None,
    Field(
        exclude_if=lambda context: context is None,
        description=f"The publisher's own fields, from the job's header `{CONTEXT_HEADER}`. Absent if it has none.",
    ),
]
