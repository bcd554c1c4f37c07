"""Helpers that build deliberately faulty models and run `heimdall model check` on them."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import onnx
from onnx import helper

from heimdall_apps.cli.commands.model.check.examine import examine
from heimdall_apps.cli.commands.model.check.report import STATUS, Report
from heimdall_apps.cli.commands.model.inputs import Candidate
from heimdall_apps.cli.console.finding import Finding, State
from tests.support.deadly_graphs import add_constants, before_column
from tests.support.graphs import LINEAR, Shape, contract, iq_golden, tensor_golden, write
from worker.rollout.plan import VersionRecord

ABSOLUTE = {"rtol": 0.0, "atol": 1e-4}
"""Absolute tolerance for golden vectors: 1e-4 degrees, or about 11 m."""

Change = Callable[[onnx.ModelProto], Any]


def proven(shape: Shape = LINEAR, **changes: Any) -> dict[str, Any]:
    """Build a model contract whose golden vectors match the test model described by `shape`.

    One golden vector has IQ input, and the other has tensor input.
    """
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
    """Write a test model and its contract, check them, and return the report.

    Args:
        directory: folder in which the files are written.
        shape: description of the test model's graph.
        document: the contract, as a dict or as text. Defaults to a contract that the model satisfies.
        change: function that modifies the graph in place before the check.
        version: registry record against which the model's digest is verified.
        max_batch: largest batch size to check.
    """
    model = changed(directory, shape, document, change)
    return examined(Candidate(model.name, model, directory / "contract.json", version), max_batch)


def changed(directory: Path, shape: Shape = LINEAR, document: Any = None, change: Change | None = None) -> Path:
    """Write a test model and its contract, and return the model's path. See `report_on` for the arguments."""
    write(directory, shape, beside=proven(shape) if document is None else document)
    model = directory / "model.onnx"
    if change is not None:
        graph = onnx.load(model)
        change(graph)
        onnx.save(graph, model)
    return model


def failures(report: Report) -> list[tuple[str, str]]:
    """Return the name and message of every failed check."""
    return [(finding.what, finding.found) for finding in report.findings if finding.state is State.WRONG]


def only(report: Report, check: str) -> Finding:
    """Return the single finding that the named check produced in a model check report."""
    found = [finding for finding in report.findings if finding.what == check]
    assert len(found) == 1, found
    return found[0]


def statuses(report: Report) -> dict[str, str]:
    """Map the name of each check in a model check report to the status of its last finding."""
    return {finding.what: STATUS[finding.state] for finding in report.findings}


def against_the_batch(model: onnx.ModelProto) -> None:
    """Make each position depend on the batch mean, like batch normalisation in training mode."""
    before_column(
        model,
        helper.make_node("ReduceMean", ["safe"], ["batch_mean"], axes=[0], keepdims=1),
        helper.make_node("Sub", ["safe", "batch_mean"], ["about"]),
        answer="about",
    )


def nan_in_silence(model: onnx.ModelProto) -> None:
    """Make the position NaN for silent input, by taking the square root of a negative number."""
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
    """Replace the first node's operator with one from an unknown domain."""
    model.graph.node[0].op_type = "Locate"
    model.graph.node[0].domain = "nobody"
    model.opset_import.append(helper.make_opsetid("nobody", 1))


def one_item_only(model: onnx.ModelProto) -> None:
    """Give the model's first input a constant batch size, as in an ONNX export without dynamic axes."""
    model.graph.input[0].type.tensor_type.shape.dim[0].dim_value = 1


def second_input(model: onnx.ModelProto) -> None:
    """Add an input that is not in the contract."""
    model.graph.input.append(helper.make_tensor_value_info("temperature", onnx.TensorProto.FLOAT, ["batch"]))


def examined(found: Candidate, max_batch: int) -> Report:
    """Check a model in this process."""
    report = Report(found.name)
    examine(found, max_batch, report, lambda _: None)
    return report
