"""Run a model on empty inputs, so that the first jobs do not wait for memory allocation, and time a full batch."""

import math
import time
from typing import Final

from heimdall.errors import ModelRejected
from heimdall.inference.features.tensors import Tensors
from heimdall.inference.model.model import Model

COSTLY_S: Final = 0.05
"""CPU time of a run from which allocating its memory no longer matters, so that larger batches need no warm-up."""
_TIMED_RUNS: Final = 8
_TIMING_S: Final = 0.1
"""Time budget for measuring a model's inference speed, so that slow models do not take long to load."""
_LEAST_SIZES: Final = 2
"""The number of sizes that are always run. The very first run may be slow only because it reads the weights."""


def batch_buckets(max_batch_size: int) -> list[int]:
    """Return the batch sizes to warm up, which are `max_batch_size` and all smaller powers of two."""
    return sorted({min(1 << power, max_batch_size) for power in range(max_batch_size.bit_length() + 1)})


def warm_up(model: Model, max_batch_size: int, costly_s: float = math.inf) -> list[int]:
    """Run the model on batches of increasing size, then measure the time that a full batch takes.

    Args:
        costly_s: stop after a batch that takes this much CPU time. A full batch is then not timed. A GPU is always
            warmed up fully, because it prepares each size.

    Returns:
        The sizes that were left out.

    Raises:
        ModelRejected: the graph fails on a batch.
    """
    sizes = batch_buckets(max_batch_size)
    for done, size in enumerate(sizes, 1):
        tensors = model.plan.allocate(size, model.contract.required_samples)
        started = time.thread_time()
        _run(model, tensors, size)
        is_costly = model.session.is_cpu_only and time.thread_time() - started >= costly_s
        if is_costly and _LEAST_SIZES <= done < len(sizes):
            return sizes[done:]
    model.session.full_batch_s = _fastest_run_s(model, tensors)
    return []


def _run(model: Model, tensors: Tensors, size: int) -> None:
    try:  # Outputs for empty inputs are meaningless, but must be readable.
        model.read(model.run(tensors), [None] * size)
    except RuntimeError as error:
        raise ModelRejected(f"warm-up with a batch of {size} failed: {error}") from error
    except ValueError as error:
        raise ModelRejected(f"the outputs of a batch of {size} cannot be read: {error}") from error


def _fastest_run_s(model: Model, tensors: Tensors) -> float:
    """Time several inference calls, and return the shortest duration in seconds.

    A single measurement is unreliable under load, because the call may wait for a core or the GIL.
    """
    durations: list[float] = []
    while len(durations) < _TIMED_RUNS and sum(durations) < _TIMING_S:
        started = time.perf_counter()
        model.run(tensors)
        durations.append(time.perf_counter() - started)
    return min(durations)
