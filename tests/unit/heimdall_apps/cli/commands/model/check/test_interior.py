"""Tests of what `model check` and `model golden` say about NaNs and DFTs inside a graph."""

import json

import numpy as np
import onnx
import pytest
from onnx import TensorProto, helper
from typer.testing import CliRunner

from heimdall.inference.model.loading import load_model
from heimdall.inference.model.session import SessionOptions
from heimdall_apps.cli.commands.model.check import command, interior
from heimdall_apps.cli.commands.model.check.report import Report
from heimdall_apps.cli.commands.model.inputs import Candidate
from heimdall_apps.cli.console.finding import State
from heimdall_apps.cli.main import app
from tests.support.ballast import with_ballast
from tests.support.checked_models import examined, only, statuses
from tests.support.children import children_in_process  # noqa: F401
from tests.support.iq_graphs import LENGTH, iq_contract, node, write_model, write_recording
from worker.runtime.child import ChildLimits, Ended

CONSTANTS = {
    "cells": np.float32([[-900, -900], [0, 0], [900, 900]]),
    "tiny": np.float32(1e-8),
    "zero": np.float32(0),
    "half": np.float32(0.5),
}
LEVEL = node("level ReduceL2 iq", axes=[2, 3])
DIVIDED = [LEVEL, node("unit Div iq level")]
CLAMPED = [LEVEL, node("floor Max level tiny"), node("unit Div iq floor")]
SCORES = node("scores ReduceL1 unit", axes=[2, 3], keepdims=0)
HEAT_MAP = [SCORES, node("cell ArgMax scores", axis=1, keepdims=0), node("position Gather cells cell")]
MEAN = node("position ReduceMean kept", axes=[1, 3], keepdims=0)
HEADS = {
    "ArgMax": HEAT_MAP,
    "Hardmax": [SCORES, node("weights Hardmax scores"), node("position MatMul weights cells")],
    "Greater": [node("above Greater unit zero"), node("kept Cast above", to=TensorProto.FLOAT), MEAN],
    "Cast": [node("count Cast unit", to=TensorProto.INT8), node("kept Cast count", to=TensorProto.FLOAT), MEAN],
}
HARMLESS = {
    "clamped": [*CLAMPED, *HEAT_MAP],
    "masked later": [
        *DIVIDED,
        node("peak ReduceMax unit", axes=[3]),
        node("present Greater level zero"),
        node("kept Where present peak zero"),
        MEAN,
    ],
    "replaced on purpose, as in PyTorch's angle": [
        *DIVIDED,
        node("above Greater unit zero"),
        node("turned Add unit half"),
        node("angle Where above turned unit"),
        node("undefined IsNaN angle"),
        node("kept Where undefined zero angle"),
        MEAN,
    ],
    "compared with itself": [*DIVIDED, node("defined Equal unit unit"), node("kept Where defined unit zero"), MEAN],
}


def looked_into(path, *, golden_fails=False):
    """Return the findings about a graph's interior."""
    report = Report("m")
    interior.check_interior(load_model(path, SessionOptions())[0], path, report, golden_fails=golden_fails)
    return report.findings


def golden(folder, *options, length=LENGTH, channels=3):
    """Add a golden vector to the model's contract, and return the command's result."""
    files = [folder / "model.onnx", write_recording(folder, length, channels), "-o", folder / "contract.json"]
    return CliRunner().invoke(app, ["model", "golden", *map(str, files), "--force", *map(str, options)])


@pytest.mark.parametrize("operator", HEADS)
def test_nan_that_an_operator_hides_gives_a_warning(tmp_path, operator):
    """It names the operator, the exporter and the clamp, and only recordings with an empty row."""
    (finding,) = looked_into(write_model(tmp_path, [*DIVIDED, *HEADS[operator]], iq_contract(), **CONSTANTS))
    assert (finding.state, finding.found.startswith(f"a NaN enters {operator},")) == (State.NOTE, True)
    assert "exporter" in finding.cure
    assert "clamp_min" in finding.cure
    assert "noise, 2 receivers" in finding.figures["items"]
    assert "noise, 3 receivers" not in finding.figures["items"]


@pytest.mark.parametrize("opset", [10, 22, 24])
def test_nan_is_found_in_old_and_new_opsets(tmp_path, opset):
    """ONNX Runtime has no random operators from opset 22 on."""
    nodes = [node("level ReduceL2 iq"), node("unit Div iq level"), node("above Greater unit zero")]
    nodes += [node("count Cast above", to=TensorProto.FLOAT), node("mean ReduceMean count", keepdims=0)]
    nodes += [node("batch Shape iq"), node("rows Gather batch first"), node("shape Concat rows two", axis=0)]
    constants = CONSTANTS | {"first": np.int64([0]), "two": np.int64([2])}
    path = write_model(tmp_path, [*nodes, node("position Expand mean shape")], iq_contract(), opset, **constants)
    assert [(finding.what, finding.state) for finding in looked_into(path)] == [("NaN", State.NOTE)]


@pytest.mark.parametrize("is_split", [True, False])
def test_nan_is_found_beside_large_weights(tmp_path, is_split):
    """They are read from their own place, inside the graph's file or beside it."""
    path = write_model(tmp_path, [*DIVIDED, *HEAT_MAP], iq_contract(), **CONSTANTS)
    onnx.save(with_ballast(512)(onnx.load(path)), path, save_as_external_data=is_split)
    assert [finding.what for finding in looked_into(path)] == ["NaN"]


@pytest.mark.parametrize("name", HARMLESS)
def test_nan_that_does_not_reach_the_answer_gives_no_warning(tmp_path, name):
    """These graphs resemble the faulty ones."""
    assert looked_into(write_model(tmp_path, HARMLESS[name], iq_contract(), **CONSTANTS)) == []


def test_nan_is_found_inside_a_function(tmp_path):
    """Some exporters keep a network's modules as functions."""
    call = helper.make_node("Head", ["unit", "cells"], ["position"], domain="own")
    path = write_model(tmp_path, [*DIVIDED, call], iq_contract(), **CONSTANTS)
    model = onnx.load(path)
    model.functions.append(helper.make_function("own", "Head", call.input, call.output, HEAT_MAP, model.opset_import))
    model.opset_import.append(helper.make_opsetid("own", 1))
    onnx.save(model, path)
    assert [finding.what for finding in looked_into(path)] == ["NaN"]


def test_model_with_a_hidden_nan_can_still_serve(tmp_path):
    """Earlier releases have registered such models."""
    path = write_model(tmp_path, [*DIVIDED, *HEAT_MAP], iq_contract(), **CONSTANTS)
    assert golden(tmp_path).exit_code == 0
    report = examined(Candidate("m", path, tmp_path / "contract.json"), 2)
    assert (report.passed, statuses(report)["NaN"]) == (True, "warn")


def test_nan_in_silence_names_the_clamp_and_gets_no_approval_from_a_worker(tmp_path):
    """The golden vector passes, so loading the model does not fail."""
    path = write_model(tmp_path, [*DIVIDED, node("kept Abs unit"), MEAN], iq_contract())
    assert golden(tmp_path).exit_code == 0
    report = examined(Candidate("m", path, tmp_path / "contract.json"), 2)
    assert "exporter deletes `+ 1e-8` and anything smaller, so clamp" in only(report, "answers").cure
    assert (statuses(report)["answers"], statuses(report)["worker"]) == ("fail", "skip")


def test_search_that_fails_or_exceeds_a_limit_fails_no_model(tmp_path, monkeypatch):
    """The report says that it was not run."""
    path = write_model(tmp_path, [*DIVIDED, *HEAT_MAP], iq_contract(), **CONSTANTS)
    monkeypatch.setattr(onnx.shape_inference, "infer_shapes", lambda _: 1 / 0)
    assert [finding.state for finding in looked_into(path)] == [State.SKIPPED]

    def dies(_module, _order, _limits, take):
        take({"begins": "interior"})
        return Ended([], "does not finish within 1 s of CPU time")

    monkeypatch.setattr(command, "run_child", dies)
    report = command.examine_in_child(Candidate("m", path, None), command.Conditions(2, ChildLimits(1, 1)))
    assert (report.passed, statuses(report)) == (True, {"interior": "skip"})


PAIRS = node("pairs Transpose iq", perm=[0, 1, 3, 2])
POWER = node("position ReduceL2 spectrum", axes=[1, 2], keepdims=0)
FIRST_BIN = [node("first Gather spectrum start", axis=1), node("position Gather first start", axis=1)]
TRANSFORMS = {
    "axis as attribute": (17, [PAIRS, node("spectrum DFT pairs", axis=2), POWER]),
    "axis as input": (20, [PAIRS, node("spectrum DFT pairs - two"), *FIRST_BIN]),
    "default axis": (20, [PAIRS, node("spectrum DFT pairs"), *FIRST_BIN]),
    "stated length": (17, [PAIRS, node("spectrum DFT pairs points", axis=2), POWER]),
    "frames": (17, [PAIRS, node("one Gather pairs start", axis=1), node("spectrum STFT one points - points"), POWER]),
    "window": (17, [PAIRS, node("one Gather pairs start", axis=1), node("spectrum STFT one points window"), POWER]),
}


def write_transform(folder, name, length, points):
    """Write a graph with a Fourier transform, for which only some variants state the number of points."""
    opset, nodes = TRANSFORMS[name]
    numbers = {"two": np.int64(2), "start": np.int64(0), "points": np.int64(points)}
    return write_model(folder, nodes, iq_contract(length), opset, window=np.ones(points, np.float32), **numbers)


@pytest.mark.parametrize(
    ("name", "length", "points", "reported"),
    [
        ("axis as attribute", 1200, 1, [1200]),
        ("axis as attribute", 2048, 1, []),
        ("axis as attribute", 400, 1, []),
        ("axis as input", 1200, 1, [1200]),
        ("default axis", 1200, 1, [1200]),
        ("stated length", 1200, 2048, []),
        ("stated length", 1024, 1200, [1200]),
        ("frames", 3000, 1024, []),
        ("frames", 2048, 1200, [1200]),
        ("window", 2048, 1200, [1200]),
    ],
)
def test_long_transform_that_is_no_power_of_two_gives_a_warning(tmp_path, name, length, points, reported):
    """What counts is the transform's own length, not the recording's."""
    findings = looked_into(write_transform(tmp_path, name, length, points))
    assert [(f.state, f.figures.get("lengths")) for f in findings] == [(State.NOTE, reported)] * len(reported)


@pytest.mark.parametrize(
    ("nodes", "length", "cause"),
    [
        (TRANSFORMS["axis as attribute"][1], 400, "a DFT of 400 points, which is not a power of two"),
        (TRANSFORMS["axis as attribute"][1], 512, None),
        ([*DIVIDED, *HEAT_MAP], LENGTH, "a NaN enters ArgMax"),
        ([*DIVIDED, node("kept Abs unit"), MEAN], LENGTH, "outputs are not finite; look for a division by 0"),
    ],
)
def test_failing_golden_vector_names_a_cause_in_the_graph(tmp_path, nodes, length, cause):
    """One receiver is absent. A sound graph is not blamed."""
    write_model(tmp_path, nodes, iq_contract(length), **CONSTANTS)
    (tmp_path / "expected.json").write_text(json.dumps([{"position": [1, 2]}]))
    ran = golden(tmp_path, "--expected", tmp_path / "expected.json", length=length, channels=2)
    assert (ran.exit_code, "Possible cause" in ran.stderr) == (1, cause is not None)
    assert (cause or "") in ran.stderr
