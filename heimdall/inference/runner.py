"""Run a model on planned runs, so that a faulty item fails alone.

ONNX Runtime does not say which row of a batch has made it fail. A failed run is therefore bisected: each half is tried
again, until the faulty item is alone. `compute` does all that in the calling thread. A worker's pipeline makes each
`call_model` itself, on the thread that it chooses, so that other work can run in between.
"""

import time
from collections.abc import Sequence

from heimdall.errors.jobs import InferenceFailed
from heimdall.inference.fixes import RawOutput
from heimdall.inference.model.model import Model
from heimdall.inference.runs import Item, Run


def compute(model: Model, items: Sequence[Item]) -> None:
    """Compute the features of one run's items, and run the model on them. Every item then has its `output`."""
    run = Run.allocate(model, items)
    run.fill(range(len(items)))
    pending = [run.unfinished()] if run.decoded else []
    while pending:
        part = pending.pop()
        outputs, seconds = call_model(part)
        part.add_inference_time(seconds)
        pending += reversed(assign_or_bisect(part, outputs))


def call_model(run: Run) -> tuple[list[RawOutput] | InferenceFailed, float]:
    """Call the model once, on a run that has its features. Return the outputs or the error, and the seconds taken.

    It leaves the items alone, so a caller can give up on a call that hangs in another thread.
    """
    started = time.perf_counter()
    try:
        return run.compute(), time.perf_counter() - started
    except RuntimeError as error:
        return InferenceFailed(str(error)), time.perf_counter() - started


def assign_or_bisect(run: Run, outputs: Sequence[RawOutput] | InferenceFailed) -> list[Run]:
    """Give the items what a call has returned. If several have failed together, return the halves to try instead."""
    if not isinstance(outputs, InferenceFailed):
        for item, output in zip(run.items, outputs, strict=True):
            item.output = output
    elif len(run.items) == 1:
        run.items[0].output = outputs
    else:
        return run.halves()
    return []
