"""Immutable records for the values that every job passes through."""

from dataclasses import dataclass
from typing import TypeVar, dataclass_transform

Record = TypeVar("Record")


@dataclass_transform(frozen_default=True)
def record(cls: type[Record]) -> type[Record]:
    """A dataclass with slots that the type checker keeps frozen.

    Frozen dataclasses are slow to create, and named tuples slow to read, which shows in the cost of a small job.
    """
    return dataclass(slots=True)(cls)
