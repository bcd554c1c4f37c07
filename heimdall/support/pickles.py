"""Unpickling of dataclasses that have gained fields, for users who cache them with joblib or the like."""

from dataclasses import MISSING, fields
from typing import Any, TypeVar

Instance = TypeVar("Instance")


def reads_older_pickles(cls: type[Instance]) -> type[Instance]:
    """Let a dataclass with slots give its defaults to the fields that a pickle lacks. New fields must come last.

    This is a decorator because `dataclass` replaces a frozen class's own `__setstate__` before Python 3.11.4.
    """
    cls.__setstate__ = _restore  # type: ignore[attr-defined]
    return cls


def _restore(self: Any, state: list[object] | tuple[dict[str, object] | None, dict[str, object]]) -> None:
    if isinstance(state, list):  # A frozen class stores its values in order.
        stored = {field.name: value for field, value in zip(fields(self), state, strict=False)}
    else:
        stored = (state[0] or {}) | state[1]
    defaults = {field.name: field.default for field in fields(self) if field.default is not MISSING}
    for name, value in (defaults | stored).items():
        object.__setattr__(self, name, value)
