"""Divide the items to locate into ONNX runs. This module does no I/O."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from heimdall.inference.model.model import Model
from heimdall.inference.runs import Item, split

_DECODED_BYTES: Final = 16
"""Memory needed per IQ value during decoding, in bytes. It covers the reordered input and the decoded value."""
_TENSOR_COPIES: Final = 2
"""Number of copies of each input tensor held in memory. The second copy is in the ONNX graph's axis order."""


class RunLimits(NamedTuple):
    """The most that one run may hold. An item that exceeds a limit runs alone.

    Attributes:
        items: number of items. The model's contract may allow fewer.
        iq_count: number of IQ values of all items.
        memory_bytes: memory for decoding and for the input tensors.
    """

    items: int
    iq_count: int
    memory_bytes: int


def plan_runs(model: Model, items: Iterable[Item], limits: RunLimits) -> list[Sequence[Item]]:
    """Divide items into those of each run, within the limits. Items of one feature shape stay in their order."""
    by_shape: dict[tuple[int, ...], list[Item]] = {}
    for item in items:
        by_shape.setdefault(model.plan.shape_key(item.length), []).append(item)
    return [run for alike in by_shape.values() for run in _runs_of_one_shape(model, alike, limits)]


def needed_bytes(model: Model, items: Sequence[Item]) -> int:
    """Return the memory that a run of these items needs."""
    return _decoding_bytes(items) + len(items) * _tensor_bytes(model, items[0])


def _runs_of_one_shape(model: Model, items: Sequence[Item], limits: RunLimits) -> Iterator[Sequence[Item]]:
    fitting = (limits.memory_bytes - _decoding_bytes(items)) // max(1, _tensor_bytes(model, items[0]))
    capacity = max(1, min(model.contract.limited(limits.items), fitting))
    for part in split([item.iq_count for item in items], limits.iq_count):
        for start in part[::capacity]:
            yield items[start : min(start + capacity, part.stop)]


def _decoding_bytes(items: Sequence[Item]) -> int:
    return _DECODED_BYTES * max([item.iq_count for item in items])


def _tensor_bytes(model: Model, item: Item) -> int:
    return _TENSOR_COPIES * model.plan.item_bytes(item.length)
