"""`heimdall model golden`: make golden vectors from recordings and the outputs of the training code."""

import base64
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

import numpy as np
import orjson
from rich.console import Console

from heimdall.errors import ModelRejected
from heimdall.errors.jobs import JobError
from heimdall.evaluation.datasets import DataSet
from heimdall.inference.contract.document import Golden, ModelContract, Tolerance
from heimdall.inference.model.golden import in_tolerances, with_features_version
from heimdall.inference.model.model import Model
from heimdall.inference.model.session import OnnxSession, SessionOptions
from heimdall.inference.parsing.recording import JobDataset
from heimdall.inputs.job.omissions import InputReport
from heimdall.inputs.timestamps.rows import Given
from heimdall_apps.cli.commands.model.check.answers import CLAMP_REMEDY
from heimdall_apps.cli.commands.model.inputs import (
    Candidate,
    Document,
    NoSuchModel,
    contract_document,
    validated,
)
from heimdall_apps.cli.commands.model.recordings import MAX_BYTES, IqJob, arrival_jobs, iq_jobs
from worker.rollout.completion.golden_vectors import outputs_for, tolerances
from worker.runtime.child import ChildLimits, Line, Tell, run_child

_WHOLE_FILE_FIELDS: Final = ("core:sha512", "core:dataset", "core:collection", "heimdall:samples")
"""Global SigMF fields that describe the whole original file, and are removed from a golden vector's excerpt."""
_SHOWN: Final = 4
_MOST_TASKS: Final = 10
"""Enough recordings to test an heir on. Every worker holds the contract in memory, so a whole archive would not fit."""


@dataclass(frozen=True, slots=True)
class Wanted:
    """Options for creating golden vectors.

    Attributes:
        found: the model and its contract.
        dataset: the recordings. From each, the first sample to locate is used.
        arrivals: a table of times of arrival with what it does not say, in place of recordings.
        expected: JSON file listing the training code's outputs per recording. If None, the model's outputs are used.
        samples: number of IQ samples to use per receiver, or None for all.
        rtol, atol: tolerances, or None for defaults that suit the contract.
        add: whether to keep the contract's existing vectors.
    """

    found: Candidate
    dataset: DataSet
    arrivals: tuple[Path, Given] | None
    expected: Path | None
    samples: int | None
    rtol: float | None
    atol: float | None
    add: bool
    limits: ChildLimits


def golden_contract(wanted: Wanted, messages: Console, report: InputReport) -> tuple[Document, bool]:
    """Return the contract with golden vectors, and whether the model reproduces all of them.

    Raises:
        NoSuchModel: a file cannot be read or is not valid, or the model cannot run on it.
        CaptureError: a recording or the table cannot be read.
    """
    document = contract_document(wanted.found)
    contract = validated(document)
    inputs = _inputs(wanted, contract, report)
    names = [name for name, _ in inputs]
    expected = _expected(wanted.expected, len(inputs), contract)
    limits = {key: value for key, value in (("rtol", wanted.rtol), ("atol", wanted.atol)) if value is not None}
    vectors: list[Document] = [fields | {"expected": {}} | tolerances(contract, limits) for _, fields in inputs]
    with messages.status("running the model"):
        computed = _run(wanted, document, vectors, names)
    all_reproduced = True
    for vector, name, got, stated in zip(vectors, names, computed, expected, strict=True):
        vector["expected"] = got if stated is None else stated
        all_reproduced &= _explain(
            name, Golden.model_validate(vector), got, given=stated is not None, messages=messages
        )
    if not all_reproduced:
        for cause in _likely_causes(wanted, document, computed):
            messages.print(f"Possible cause: {cause}.", style="yellow", soft_wrap=True)
    if any(_has_negative_sigma(outputs, contract) for outputs in computed):
        messages.print(
            f"The output {contract.uncertainty.output} is negative, which a sigma or variance cannot be. It is "
            "probably a logarithm: apply exp() in the model, or set uncertainty/kind to log_variance if it is that of "
            "the variance. Otherwise, the ellipses will be wrong.",
            style="yellow",
            soft_wrap=True,
        )
    if wanted.expected is None:
        messages.print(
            "The expected outputs were computed by this model, so they cannot reveal a mismatch with training. To "
            "check for that, pass the outputs of your training code with --expected.",
            style="yellow",
            soft_wrap=True,
        )
    document["golden"] = [*(document.get("golden") or [] if wanted.add else []), *vectors]
    return document, all_reproduced


def _likely_causes(wanted: Wanted, document: Document, computed: list[dict[str, list[Any]]]) -> Iterator[str]:
    """Yield what in the graph may explain a deviation. The search may exceed a limit, and then yields nothing."""
    if not all(np.isfinite(values).all() for outputs in computed for values in outputs.values()):
        yield f"the model's outputs are not finite; {CLAMP_REMEDY}"
    order = {"model": str(wanted.found.model), "contract": document}
    for line in run_child("heimdall_apps.cli.commands.model.check.interior", order, wanted.limits).lines:
        yield from line["causes"]


def _has_negative_sigma(outputs: Mapping[str, list[Any]], contract: ModelContract) -> bool:
    """Return whether the uncertainty output is negative where the contract expects a sigma or a variance."""
    uncertainty = contract.uncertainty
    if uncertainty.output is None or uncertainty.kind in {"log_variance", "cholesky"}:
        return False
    spreads = np.asarray(outputs[uncertainty.output], np.float64).ravel()
    return bool((spreads[:2] < 0).any())  # A third value is a correlation or an angle.


def _expected(file: Path | None, count: int, contract: ModelContract) -> list[dict[str, Any] | None]:
    if file is None:
        return [None] * count
    try:
        stated = orjson.loads(file.read_bytes())
    except orjson.JSONDecodeError as error:
        raise NoSuchModel(f"{file}: not valid JSON: {error}") from None
    if (
        not isinstance(stated, list)
        or len(stated) != count
        or not all(isinstance(outputs, dict) and outputs for outputs in stated)
    ):
        raise NoSuchModel(
            f"{file}: must be a list of {count} objects, one per recording, each mapping output names to lists of "
            "numbers"
        )
    if not all(isinstance(values, list) for outputs in stated for values in outputs.values()):
        raise NoSuchModel(f"{file}: each output must be a list of numbers")
    unknown = {name for outputs in stated for name in outputs} - set(contract.outputs)
    if unknown:
        raise NoSuchModel(
            f"{file}: the outputs {sorted(unknown)} are unknown; the contract's outputs are {list(contract.outputs)}"
        )
    return stated


def _inputs(wanted: Wanted, contract: ModelContract, report: InputReport) -> list[tuple[str, Document]]:
    """Return each golden vector's name for messages, and the fields that hold its input."""
    if wanted.arrivals is not None:
        jobs = arrival_jobs(*wanted.arrivals)
        return [(name, {"arrivals": job.model_dump(mode="json", exclude_none=True)}) for name, job in jobs.items()]
    inputs = [(job.name, _excerpt(job, wanted.samples)) for job in iq_jobs(_sampled(wanted, report), report, contract)]
    if not inputs:
        raise NoSuchModel("no task is usable, so there is no golden vector")
    return inputs


def _sampled(wanted: Wanted, report: InputReport) -> DataSet:
    """Return the data set with at most `_MOST_TASKS` tasks, evenly spaced, unless the user has outputs for each."""
    tasks = wanted.dataset.tasks
    if len(tasks) <= _MOST_TASKS or wanted.expected is not None:
        return wanted.dataset
    report.warn("sampled", f"only {_MOST_TASKS} of the {len(tasks):,} tasks are used; to choose, name their folders")
    chosen = {tasks.listed[index * len(tasks) // _MOST_TASKS].name for index in range(_MOST_TASKS)}
    return replace(wanted.dataset, tasks=tasks.only(chosen))


def _excerpt(job: IqJob, samples: int | None) -> Document:
    cut = _cut(job.body, job.dataset, samples)
    if len(cut) > MAX_BYTES:
        raise NoSuchModel(
            f"{job.name}: the recording is too large to embed in a contract (over {MAX_BYTES:,} bytes): "
            "shorten it with --samples"
        )
    metadata = orjson.loads(job.header)
    for field in _WHOLE_FILE_FIELDS:
        metadata["global"].pop(field, None)
    metadata["captures"] = [{**capture, "core:sample_start": 0} for capture in metadata.get("captures", [])[:1]]
    metadata.pop("annotations", None)
    return {"sigmf": with_features_version(metadata), "body": base64.b64encode(cut).decode()}


def _cut(body: bytes, recording: JobDataset, samples: int | None) -> bytes:
    """Return the IQ bytes of a recording's first transmission, optionally cut to `samples` samples per receiver."""
    assert recording.datatype is not None, "SigMF recordings have a datatype"
    frame = recording.datatype.sample_bytes * recording.channels
    start, count = recording.ranges[0]
    return body[start * frame : (start + min(count, samples or count)) * frame]


def _run(
    wanted: Wanted, document: Document, vectors: list[dict[str, Any]], names: list[str]
) -> list[dict[str, list[Any]]]:
    """Compute the model's outputs for each vector, in a child process."""
    order = {"model": str(wanted.found.model), "contract": document, "vectors": vectors}
    ended = run_child("heimdall_apps.cli.commands.model.make_golden", order, wanted.limits)
    if ended.death is not None:
        raise NoSuchModel(f"the model {ended.death}; see `heimdall model check`")
    for line in ended.lines:
        if "refused" in line:
            at = line.get("vector")
            raise NoSuchModel(f"{wanted.found.name if at is None else names[at]}: {line['refused']}")
    return [line["outputs"] for line in ended.lines if "outputs" in line]


def _explain(recording: str, golden: Golden, got: Mapping[str, Any], *, given: bool, messages: Console) -> bool:
    """Print a golden vector's expected outputs, and return whether the model reproduces them."""
    shown = ", ".join(f"{name} {_brief(values)}" for name, values in golden.expected.items())
    worst = max(_deviation(got[name], values, golden.tolerance(name)) for name, values in golden.expected.items())
    note = f"; the model's deviation is {worst:.2g} times the tolerance" if given else ""
    messages.print(f"{Path(recording).name}: {shown}{note}", style="red" if worst > 1 else None, soft_wrap=True)
    return worst <= 1


def _deviation(got: list[Any], expected: list[Any], tolerance: Tolerance) -> float:
    """Return an output's error as a multiple of its tolerance, or infinity if the values cannot be compared."""
    try:
        values, wanted = np.asarray(got, np.float64), np.asarray(expected, np.float64)
    except ValueError, TypeError:
        return np.inf
    return in_tolerances(values, wanted, tolerance) if values.shape == wanted.shape else np.inf


def _brief(values: list[Any]) -> str:
    flat = np.asarray(values, dtype=object).ravel().tolist()
    numbers = ", ".join(f"{value:.6g}" if isinstance(value, int | float) else str(value) for value in flat[:_SHOWN])
    return f"[{numbers}{', …' if len(flat) > _SHOWN else ''}]"


def work(order: Line, tell: Tell) -> None:
    """Run the model on each golden vector in the child process, and send the outputs to the parent."""
    contract = ModelContract.model_validate(order["contract"])
    try:
        session = OnnxSession(Path(order["model"]), SessionOptions())
        session.check(contract)
        model = Model.of(contract, session)
    except ModelRejected as error:
        tell({"refused": str(error)})
        return
    for index, vector in enumerate(order["vectors"]):
        try:
            outputs = outputs_for(model, vector)
        except (JobError, RuntimeError, ValueError) as error:
            tell({"refused": str(error), "vector": index})
            return
        tell({"outputs": outputs})
