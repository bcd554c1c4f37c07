"""The steps of quantising a model, from calibration to validation. They run in a child process."""

from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import islice
from pathlib import Path
from typing import Final

import numpy as np
import onnx
import orjson

from heimdall.client.in_process.extraction import FeatureExtractor, stacked
from heimdall.errors import HeimdallError, ModelRejected, reason_of
from heimdall.evaluation.examples import Example, ExampleReader
from heimdall.inference.contract.document import METADATA_KEY, QUANTISED_FROM, ModelContract
from heimdall.inference.features.tensors import Tensors
from heimdall.inference.model.files import MODEL_NAME, file_digest
from heimdall.inference.model.loading import check_golden, contract_from
from heimdall.inference.model.model import Model
from heimdall.inference.model.session import OnnxSession, SessionOptions
from heimdall_apps.cli.commands.model.inputs import Document, NoSuchModel
from heimdall_apps.cli.commands.model.quantize.comparison import Pair, accuracy_of, answer, shift_of, speed_ups
from heimdall_apps.cli.commands.model.quantize.convert import quantised, simplified
from heimdall_apps.cli.commands.model.quantize.golden import VECTORS, golden_vectors
from heimdall_apps.cli.commands.model.quantize.layers import nodes_to_quantise
from heimdall_apps.cli.commands.model.quantize.report import Comparison
from worker.rollout.load.loading import LoadOptions, load_version
from worker.rollout.plan import VersionRecord
from worker.runtime.child import Line, Tell

_CALIBRATION_ITEMS: Final = 200
"""Enough to find the range of each activation. More items only widen the ranges by outliers."""
_HELD_OUT_ITEMS: Final = 500
"""Enough to know the median shift within 5 %, and the coverage within 3 points."""
_SEED: Final = 1
_WORKER_BATCH: Final = 32
_NO_TRUNK: Final = (
    "it has no hidden float32 convolutional or dense layers to quantise. It may already be quantised or use float16, "
    "or, like the built-in model, it may not be a neural network"
)


class CannotQuantise(Exception):
    """Raised for a valid model that cannot be quantised."""


def work(order: Line, tell: Tell) -> None:
    """Write the quantised model into the folder `order["folder"]`. Report progress and the outcome to the parent."""
    try:
        tell({"comparison": _quantise(order, tell).model_dump(mode="json")})
    except (CannotQuantise, RuntimeError) as error:  # The latter says that a graph failed on a recording.
        tell({"impossible": str(error)})
    except ModelRejected as error:
        tell({"refused": f"{order['name']}: {error}"})
    except (NoSuchModel, HeimdallError) as error:
        tell({"refused": str(error)})


def _quantise(order: Line, tell: Tell) -> Comparison:
    source, folder, document = Path(order["model"]), Path(order["folder"]), order["contract"]
    scratch = folder / "scratch.onnx"
    original = _load(source, contract_from(document))
    check_golden(original)  # The new vectors inherit their meaning from these.
    with _converting():
        graph = simplified(source, scratch)
    if not (nodes := nodes_to_quantise(graph.graph)):
        raise CannotQuantise(_NO_TRUNK)

    tell({"begins": "reading recordings"})
    reader = ExampleReader(FeatureExtractor(original.contract), needs_truth=False)
    # Neighbours in a folder are alike, and only some of a large folder are read.
    files = deque(Path(str(file)) for file in np.random.default_rng(_SEED).permutation(order["recordings"]))
    try:
        batches = _calibration_batches(reader, files, original.contract)
        tell({"begins": "calibrating"})
        with _converting():
            graph = quantised(graph, nodes, batches, scratch)
            candidate = _load(scratch, original.contract)
        tell({"begins": "comparing with the original"})
        held_out = islice((example for file in files for example in reader.read(file)), _HELD_OUT_ITEMS)
        comparison, vectors = _compare(original, candidate, held_out, len(batches))
    finally:
        tell({"notes": reader.notes()})

    tell({"begins": "validating"})
    card = document.get("card", {}) | {QUANTISED_FROM: order["digest"]}
    _save(graph, document | {"golden": vectors, "card": card}, folder / MODEL_NAME)
    return comparison


@contextmanager
def _converting() -> Iterator[None]:
    """Report a failure of the converters as a limit of theirs. They raise exceptions of many types."""
    try:
        yield
    except MemoryError, OSError:
        raise
    except Exception as error:
        raise CannotQuantise(f"ONNX Runtime cannot convert this graph: {reason_of(error)}") from error


def _load(path: Path, contract: ModelContract) -> Model:
    session = OnnxSession(path, SessionOptions())
    session.check(contract)
    return Model.of(contract, session)


def _calibration_batches(reader: ExampleReader, files: deque[Path], contract: ModelContract) -> list[Tensors]:
    """Take recordings from `files` for calibration, and leave at least two for each one taken, if possible."""
    batches: list[Tensors] = []
    taken = 0
    while files and len(batches) < _CALIBRATION_ITEMS and (not batches or len(files) > 2 * (taken + 1)):
        examples = islice(reader.read(files.popleft()), _CALIBRATION_ITEMS - len(batches))
        batches += [stacked(contract, [example.features.inputs]) for example in examples]
        taken += 1
    if not batches:
        raise NoSuchModel("the model accepts none of the recordings")
    return batches


def _compare(
    original: Model, candidate: Model, held_out: Iterator[Example], calibrated_on: int
) -> tuple[Comparison, list[Document]]:
    """Measure both models on the held-out examples, and return the result with the candidate's golden vectors."""
    pairs: list[Pair] = []
    kept: list[Example] = []
    for example in held_out:
        pairs.append(Pair(answer(original, example), answer(candidate, example), example.label))
        if pairs[-1].quantised.fix and len(kept) < VECTORS:
            kept.append(example)
    if not pairs:
        raise NoSuchModel(
            "too few usable recordings: after calibration, none is left for comparing the models. Give a few hundred"
        )
    if (shift := shift_of(pairs)) is None:
        raise CannotQuantise("no held-out recording has a valid fix both before and after quantising")
    comparison = Comparison(
        calibrated_on=calibrated_on,
        held_out=len(pairs),
        speed_up=speed_ups(original, candidate, kept[0].features.inputs),
        shift=shift,
        original=accuracy_of([(pair.original.fix, pair.label) for pair in pairs]),
        quantised=accuracy_of([(pair.quantised.fix, pair.label) for pair in pairs]),
    )
    return comparison, golden_vectors(candidate, [example.capture for example in kept], pairs)


def _save(graph: onnx.ModelProto, document: Document, path: Path) -> None:
    """Write the model with its contract inside, and validate it as a worker would."""
    metadata = {entry.key: entry.value for entry in graph.metadata_props}
    onnx.helper.set_model_props(graph, metadata | {METADATA_KEY: orjson.dumps(document).decode()})
    onnx.save(graph, str(path))
    try:
        load_version(path.parent, VersionRecord("", "", "", file_digest(path), "", None, 0), LoadOptions(_WORKER_BATCH))
    except ModelRejected as error:
        raise CannotQuantise(f"a worker would reject the quantised model: {error}") from error
