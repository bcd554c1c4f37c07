"""Tests that docs/model-contract.md is complete and that its example contract works."""

import json
from pathlib import Path
from typing import Any

import numpy as np
import onnx
import pytest
from onnx import TensorProto, helper, numpy_helper

from heimdall.errors import ModelRejected
from heimdall.inference.contract.document import METADATA_KEY, ModelContract
from heimdall.inference.contract.inputs import FEATURE_AXES
from heimdall.inference.model.files import MODEL_NAME, file_digest
from tests.contract.examples import by_schema
from tests.support.checkout import ROOT
from worker.rollout.load.loading import LoadOptions, load_version
from worker.rollout.versions import ModelVersion, VersionRecord

PAGE = "docs/model-contract.md"
EXAMPLE = ROOT / "docs/example-contract.json"


def test_the_example_loads_and_reproduces_its_golden_vectors(tmp_path: Path) -> None:
    """The example contract loads with a matching ONNX graph, and its golden vectors pass.

    The example has golden vectors of both kinds: with IQ samples as input, and with tensors as input.
    """
    document = json.loads(EXAMPLE.read_text())
    assert by_schema("model-contract", document)
    assert {"body" in golden for golden in document["golden"]} == {True, False}
    version = load(tmp_path, document)
    assert version.model.contract.required_samples == document["min_samples"]


@pytest.mark.parametrize("index", [0, 1])
def test_golden_vector_with_the_wrong_axes_is_rejected(tmp_path: Path, index: int) -> None:
    """A golden vector is rejected if its expected outputs have the wrong axes.

    The outputs must have a batch axis if the input is a tensor, and must not have one if the input is IQ samples.
    """
    document = json.loads(EXAMPLE.read_text())
    golden = document["golden"][index]
    batched = "tensors" in golden
    golden["expected"] = {n: rows[0] if batched else [rows] for n, rows in golden["expected"].items()}
    with pytest.raises(ModelRejected, match="the shape is"):
        load(tmp_path, document)


def test_every_contract_field_is_documented() -> None:
    """docs/model-contract.md mentions every contract key, input feature and feature column."""
    page = (ROOT / PAGE).read_text(encoding="utf-8")
    definitions = ModelContract.model_json_schema()["$defs"]
    names = {name for part in definitions.values() for name in part.get("properties", {})}
    names |= (
        set(ModelContract.model_fields) | set(FEATURE_AXES) | set(definitions["Column"]["properties"]["name"]["enum"])
    )
    from_geojson = set(definitions["Point"]["properties"])
    assert {name for name in names - from_geojson if f"`{name}" not in page} == set()


def load(directory: Path, document: dict[str, Any]) -> ModelVersion:
    """Load the example graph as a model version, with `document` as its contract."""
    model = graph()
    helper.set_model_props(model, {METADATA_KEY: json.dumps(document)})
    path = directory / MODEL_NAME
    onnx.save(model, path)
    record = VersionRecord("example", "1", "production", file_digest(path), "", None, 0)
    return load_version(directory, record, LoadOptions(4))


def graph() -> onnx.ModelProto:
    """Build an ONNX graph that matches the example contract.

    The position output is a weighted mean of the input's north and east columns, with the first input column as the
    weights. The log-variance output is the mean square of the first input column.
    """
    nodes = [
        helper.make_node("Cast", ["signal_mask"], ["absent"], to=TensorProto.FLOAT),
        helper.make_node("Sub", ["one", "absent"], ["present"]),
        helper.make_node("Unsqueeze", ["present", "last"], ["weight"]),
        helper.make_node("Gather", ["receiver_features", "first"], ["strength"], axis=2),
        helper.make_node("Mul", ["weight", "strength"], ["pull"]),
        helper.make_node("Mul", ["receiver_features", "pull"], ["weighted"]),
        helper.make_node("ReduceSum", ["weighted", "receivers"], ["sum"], keepdims=0),
        helper.make_node("ReduceSum", ["weight", "receivers"], ["count"], keepdims=0),
        helper.make_node("Max", ["count", "one"], ["at_least_one"]),
        helper.make_node("Div", ["sum", "at_least_one"], ["mean"]),
        helper.make_node("Gather", ["mean", "north_east"], ["position"], axis=1),
        helper.make_node("Gather", ["mean", "first"], ["log_variance"], axis=1),
    ]
    constants = {
        "one": np.float32([1.0]),
        "last": np.array([2], np.int64),
        "receivers": np.array([1], np.int64),
        "north_east": np.array([3, 4], np.int64),
        "first": np.array([0], np.int64),
    }
    return helper.make_model(
        helper.make_graph(
            nodes,
            "example",
            [
                helper.make_tensor_value_info("receiver_features", TensorProto.FLOAT, ["batch", 3, 6]),
                helper.make_tensor_value_info("signal_mask", TensorProto.BOOL, ["batch", 3]),
            ],
            [
                helper.make_tensor_value_info("position", TensorProto.FLOAT, ["batch", 2]),
                helper.make_tensor_value_info("log_variance", TensorProto.FLOAT, ["batch", 1]),
            ],
            [numpy_helper.from_array(np.asarray(value), name) for name, value in constants.items()],
        ),
        opset_imports=[helper.make_opsetid("", 14)],
        ir_version=8,
    )
