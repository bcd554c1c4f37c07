"""Run a model on planned runs, so that a faulty item fails alone.

ONNX Runtime does not say which row of a batch has made it fail. A failed run is therefore bisected: each half is tried
again, until the faulty item is alone. `compute` does all that in the calling thread. A worker's pipeline makes each
`call_model` itself, on the thread that it chooses, so that other work can run in between.
"""

import time
from collections.abc import Mapping, Sequence

from heimdall.errors.jobs import InferenceFailed
from heimdall.inference.fixes import RawOutput
from heimdall.inference.parsing.records import record
from heimdall.inference.run_plan import PlannedRun
from heimdall.inference.runs import Item, Run

ItemOutputs = dict[Item, RawOutput | Exception]
"""The model's raw output or the error of each item. Any exception other than a `JobError` is a bug."""


@record
class ModelCall:
    """What one call of the model has given.

    Attributes:
        outputs: the output of each item, or the error of an item that failed alone.
        halves: if several items failed together, the two runs to try in their place.
    """

    outputs: Mapping[Item, RawOutput | InferenceFailed]
    seconds: float
    has_failed: bool = False
    halves: Sequence[Run] = ()


def compute(planned: PlannedRun) -> ItemOutputs:
    """Compute a run's features and run the model on them. Return an output or an error for every item."""
    run = Run.allocate(planned.model, planned.items)
    run.fill(range(len(run.items)))
    outputs: ItemOutputs = dict(run.errors)
    pending = [run.without_errors()] if run.decoded else []
    while pending:
        part = pending.pop()
        call = call_model(part)
        part.add_inference_time(call.seconds)
        outputs.update(call.outputs)
        pending += reversed(call.halves)
    return outputs


def call_model(run: Run) -> ModelCall:
    """Call the model once, on a run whose features have been computed."""
    started = time.perf_counter()
    try:
        outputs = run.compute()
    except RuntimeError as error:
        seconds = time.perf_counter() - started
        if len(run.items) == 1:
            return ModelCall({run.items[0]: InferenceFailed(str(error))}, seconds, has_failed=True)
        return ModelCall({}, seconds, has_failed=True, halves=run.halves())
    return ModelCall(dict(zip(run.items, outputs, strict=True)), time.perf_counter() - started)
