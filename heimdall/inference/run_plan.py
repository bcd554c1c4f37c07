"""Divide the items to locate into ONNX runs. This module does no I/O."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from heimdall.inference.model.model import Model
from heimdall.inference.parsing.records import record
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


@record
class PlannedRun:
    """Items that will go through a model in a single call.

    Attributes:
        shape: shape of the features. Runs with the same model and shape can be merged, up to `capacity` items.
    """

    model: Model
    shape: tuple[int, ...]
    items: Sequence[Item]
    capacity: int
    memory_bytes: int


def plan_runs(model: Model, items: Iterable[Item], limits: RunLimits) -> list[PlannedRun]:
    """Divide items into runs within the limits. Those of one feature shape stay in their order."""
    by_shape: dict[tuple[int, ...], list[Item]] = {}
    for item in items:
        by_shape.setdefault(model.plan.shape_key(item.length), []).append(item)
    return [run for shape, alike in by_shape.items() for run in _runs_of_shape(model, shape, alike, limits)]


def needed_bytes(model: Model, item: Item) -> int:
    """Return the memory that an item needs if it runs alone."""
    return _DECODED_BYTES * item.iq_count + _TENSOR_COPIES * model.plan.item_bytes(item.length)


def _runs_of_shape(
    model: Model, shape: tuple[int, ...], items: Sequence[Item], limits: RunLimits
) -> Iterator[PlannedRun]:
    iq_counts = [item.iq_count for item in items]
    decoding_bytes = _DECODED_BYTES * max(iq_counts)
    tensor_bytes = _TENSOR_COPIES * model.plan.item_bytes(items[0].length)
    fitting = (limits.memory_bytes - decoding_bytes) // max(1, tensor_bytes)
    capacity = max(1, min(model.contract.limited(limits.items), fitting))
    for part in split(iq_counts, limits.iq_count):
        for start in part[::capacity]:
            run_items = items[start : min(start + capacity, part.stop)]
            yield PlannedRun(model, shape, run_items, capacity, decoding_bytes + len(run_items) * tensor_bytes)
