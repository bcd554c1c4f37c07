"""Models that each fail one check, and the report on them."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import onnx
from onnx import helper

from heimdall.doctor.finding import Finding, State
from tests.support.deadly_graphs import add_constants, before_column
from tests.support.graphs import LINEAR, Shape, contract, iq_golden, tensor_golden, write
from worker.commands.model.check.examine import examine
from worker.commands.model.check.report import STATUS, Report
from worker.commands.model.inputs import Candidate
from worker.rollout.plan import VersionRecord

ABSOLUTE = {"rtol": 0.0, "atol": 1e-4}
"""A tolerance in degrees that is worth something: 11 m."""

Change = Callable[[onnx.ModelProto], Any]


def proven(shape: Shape = LINEAR, **changes: Any) -> dict[str, Any]:
    """Build the contract of a shape, with golden vectors of both kinds that the model reproduces."""
    document = contract(**changes)
    document["golden"] = [iq_golden(document, shape) | ABSOLUTE, tensor_golden(shape) | ABSOLUTE]
    return document


def report_on(
    directory: Path,
    shape: Shape = LINEAR,
    document: Any = None,
    *,
    change: Change | None = None,
    version: VersionRecord | None = None,
    max_batch: int = 4,
) -> Report:
    """Check a model of this shape with its contract.

    Args:
        directory: for the files.
        shape: of the graph.
        document: the contract: a document, or text; by default one that it meets.
        change: made to the graph.
        version: what a registry says of it.
        max_batch: largest batch.
    """
    model = changed(directory, shape, document, change)
    return examined(Candidate(model.name, model, directory / "contract.json", version), max_batch)


def changed(directory: Path, shape: Shape = LINEAR, document: Any = None, change: Change | None = None) -> Path:
    """Write a model with its contract; the arguments are those of `report_on`."""
    write(directory, shape, beside=proven(shape) if document is None else document)
    model = directory / "model.onnx"
    if change is not None:
        graph = onnx.load(model)
        change(graph)
        onnx.save(graph, model)
    return model


def failures(report: Report) -> list[tuple[str, str]]:
    """List (check, finding) of every failed check."""
    return [(finding.what, finding.found) for finding in report.findings if finding.state is State.WRONG]


def only(report: Report, check: str) -> Finding:
    """Return the only finding of a check."""
    found = [finding for finding in report.findings if finding.what == check]
    assert len(found) == 1, found
    return found[0]


def statuses(report: Report) -> dict[str, str]:
    """Map each check to the status of its last finding."""
    return {finding.what: STATUS[finding.state] for finding in report.findings}


def against_the_batch(model: onnx.ModelProto) -> None:
    """Let each position depend on the mean of its batch, like batch normalisation in training mode."""
    before_column(
        model,
        helper.make_node("ReduceMean", ["safe"], ["batch_mean"], axes=[0], keepdims=1),
        helper.make_node("Sub", ["safe", "batch_mean"], ["about"]),
        answer="about",
    )


def nan_in_silence(model: onnx.ModelProto) -> None:
    """Let the position be NaN for items without power: the root of a negative number."""
    add_constants(model, barely=np.float32(59.9), zero=np.float32(0))
    before_column(
        model,
        helper.make_node("Add", ["safe", "barely"], ["over"]),
        helper.make_node("Sqrt", ["over"], ["root"]),
        helper.make_node("Mul", ["root", "zero"], ["nothing_or_nan"]),
        helper.make_node("Add", ["safe", "nothing_or_nan"], ["about"]),
        answer="about",
    )


def unknown_operator(model: onnx.ModelProto) -> None:
    """Add a node of an unknown domain."""
    model.graph.node[0].op_type = "Locate"
    model.graph.node[0].domain = "nobody"
    model.opset_import.append(helper.make_opsetid("nobody", 1))


def one_item_only(model: onnx.ModelProto) -> None:
    """Fix the batch size of the first input, like an export without dynamic axes."""
    model.graph.input[0].type.tensor_type.shape.dim[0].dim_value = 1


def second_input(model: onnx.ModelProto) -> None:
    """Add an input that is not in the contract."""
    model.graph.input.append(helper.make_tensor_value_info("temperature", onnx.TensorProto.FLOAT, ["batch"]))


def examined(found: Candidate, max_batch: int) -> Report:
    """Check a model in this process."""
    report = Report(found.name)
    examine(found, max_batch, report, lambda _: None)
    return report
