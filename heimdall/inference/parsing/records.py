"""A decorator for lightweight read-only records, used on the per-job hot path."""

from dataclasses import dataclass
from typing import dataclass_transform


@dataclass_transform(frozen_default=True)
def record[Record](cls: type[Record]) -> type[Record]:
    """Make a class a slotted dataclass that type checkers treat as frozen, with no check at run time.

    Frozen dataclasses are slow to create and named tuples are slow to read, which is measurable for small jobs.
    """
    return dataclass(slots=True)(cls)
