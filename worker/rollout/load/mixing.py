"""Check that a model computes each item of a batch independently of the others.

Items can affect each other if the graph was exported for a fixed batch size of one, in training mode, or with dynamic
quantisation. Such a graph raises no error on larger batches, and running golden vectors singly does not reveal the bug.
"""

import math
import time
from collections.abc import Iterable, Iterator
from itertools import groupby
from typing import Final

import numpy as np
from numpy.typing import NDArray

from heimdall.errors import ModelRejected
from heimdall.inference.contract.document import QUANTISED_FROM, ModelContract
from heimdall.inference.features.tensors import Tensors
from heimdall.inference.model.model import Model, Outputs

_SEED: Final = 1
_METRES_PER_DEGREE: Final = 111_320.0
_SHIFT_M: Final = 1.0
_ROUNDING: Final = 4e-6
"""Relative rounding error of a deep network in single precision.

Kernels add in another order for another batch size, which commonly changes a result by 1e-6.
"""
_CHANGE: Final = 0.01


def check_independence(
    model: Model, feeds: Iterable[Tensors], max_batch_size: int, further_sizes: Iterable[int] = ()
) -> float:
    """Run the golden vectors' inputs singly and in batches of several sizes, and check that the outputs match.

    Args:
        feeds: inputs of golden vectors in the graph's axis order, each with one or more items.
        max_batch_size: the largest batch that the worker will run.
        further_sizes: sizes that no other check has run. They are tried with one shape of the inputs.

    Returns:
        The least CPU time of a full batch in this thread, in seconds. It is infinite if there was none.

    Raises:
        ModelRejected: an item's output depends on the other items.
    """
    rng = np.random.default_rng(_SEED)
    sizes = {size for size in (2, 3, max_batch_size) if 1 < size <= max_batch_size}
    items = [item for feed in feeds for item in _items(model, feed)]
    full_batch_s = math.inf
    for _, alike in groupby(sorted(items, key=_shapes), key=_shapes):
        rows = [row for item in alike for row in (item, _perturbed(item, rng))]
        alone = [_run(model, [row], 1)[0] for row in rows]
        for size in sorted(sizes.union(further_sizes)):
            order = [int(row) % len(rows) for row in rng.permutation(size)]
            started = time.thread_time()
            together = _run(model, [rows[row] for row in order], size)
            if size == max_batch_size:
                full_batch_s = min(full_batch_s, time.thread_time() - started)
            for row, outputs in zip(order, together, strict=True):
                _compare(model, alone[row], outputs, size)
        further_sizes = ()
    return full_batch_s


def _batch_axis(model: Model, name: str) -> int:
    return model.contract.inputs[name].axes.index("batch")


def _items(model: Model, feed: Tensors) -> Iterator[Tensors]:
    """Split batched input tensors into single items, each with a batch axis of length one."""
    count = min(values.shape[_batch_axis(model, name)] for name, values in feed.items())
    for row in range(count):
        yield {name: np.take(values, [row], _batch_axis(model, name)) for name, values in feed.items()}


def _shapes(item: Tensors) -> tuple[tuple[str, tuple[int, ...]], ...]:
    return tuple((name, values.shape) for name, values in sorted(item.items()))


def _perturbed(item: Tensors, rng: np.random.Generator) -> Tensors:
    """Return a copy of a batch item's input tensors with noise added.

    A model that mixes data between batch items can be detected only if the items differ.
    """
    return {
        name: (np.multiply(values, 0.9) + 0.1 * rng.standard_normal(values.shape)).astype(values.dtype)
        if np.issubdtype(values.dtype, np.floating)
        else values
        for name, values in item.items()
    }


def _run(model: Model, items: list[Tensors], size: int) -> list[Outputs]:
    feed = {name: np.concatenate([item[name] for item in items], _batch_axis(model, name)) for name in items[0]}
    try:
        outputs = model.session.run(model.contract.outputs, feed)
    except RuntimeError as error:
        raise ModelRejected(f"the model fails on a batch of {size} inputs from its golden vectors: {error}") from error
    if any(values.shape[:1] != (size,) for values in outputs.values()):
        shapes = {name: list(values.shape) for name, values in outputs.items()}
        raise ModelRejected(
            f"for a batch of {size}, the outputs have the shapes {shapes}, but each must have one row per item"
        )
    return [{name: values[row] for name, values in outputs.items()} for row in range(size)]


def _compare(model: Model, alone: Outputs, batched: Outputs, size: int) -> None:
    for name, values in alone.items():
        expected, got = np.asarray(values, np.float64), np.asarray(batched[name], np.float64)
        if not np.isfinite(expected).all():
            continue  # A perturbed item may have no valid output.
        excess = np.abs(got - expected) / _tolerance(model, name, expected)
        if not np.all(excess <= 1.0):  # NaN must fail, too.
            raise ModelRejected(
                f"the model mixes the items of a batch: for the same input, its output {name!r} is "
                f"{expected.ravel()[:3].tolist()} alone, but {got.ravel()[:3].tolist()} in a batch of {size}. Export "
                "it in eval mode with a dynamic batch axis, avoid reshapes to a fixed batch size, and use static "
                "instead of dynamic quantisation. Alternatively, set max_batch to 1 in its contract"
            )


def rounding_tolerance(contract: ModelContract, name: str, expected: NDArray[np.float64]) -> NDArray[np.float64]:
    """Return by how much rounding alone may change each number of one item's raw output between batch sizes."""
    sizes = np.abs(np.nan_to_num(expected))
    is_absolute = name == contract.position.output and contract.position.frame == "wgs84_deg"
    if not is_absolute:  # A number near zero is a sum of terms as large as its neighbours', and no more exact.
        sizes = np.full_like(sizes, sizes.max(initial=0.0))
    if QUANTISED_FROM not in contract.card:
        return _ROUNDING * sizes
    # A last bit can flip the rounding of an integer. The model's golden vectors have measured room for that.
    return _ROUNDING * sizes + max((golden.tolerance(name).atol for golden in contract.golden), default=0.0)


def _tolerance(model: Model, name: str, expected: NDArray[np.float64]) -> NDArray[np.float64]:
    position, rounding = model.contract.position, rounding_tolerance(model.contract, name, expected)
    if name != position.output:
        return _CHANGE * np.abs(expected) + 1e-4 + rounding
    unit_m = np.abs(np.asarray(position.scale)) * (1.0 if position.frame == "enu_m" else _METRES_PER_DEGREE)
    return np.asarray(_SHIFT_M / unit_m + rounding)
