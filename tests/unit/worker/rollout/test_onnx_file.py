"""Tests that `read_onnx` agrees with the onnx package and rejects invalid files."""

from contextlib import suppress

import numpy as np
import onnx
import pytest
from hypothesis import given
from hypothesis import strategies as st
from onnx import TensorProto, helper, numpy_helper

from tests.support.checkout import ROOT
from tests.support.families import FAMILIES, family
from worker.rollout.onnx_file import read_onnx

DEMO = ROOT / "examples/models/torino.onnx"


def said(value):
    """Return the name, dtype and shape of an input or output as parsed by the onnx package."""
    kind = value.type.tensor_type
    shape = tuple(dim.dim_value or dim.dim_param or None for dim in kind.shape.dim)
    return value.name, helper.tensor_dtype_to_np_dtype(kind.elem_type).name, shape


def read(value):
    """Return the name, dtype and shape of an input or output as parsed by `read_onnx`."""
    return value.name, value.dtype, value.shape


@pytest.mark.parametrize("name", FAMILIES)
def test_a_graph_is_read_as_the_onnx_package_reads_it(tmp_path, name):
    """Inputs, outputs, opset and IR version match the onnx package for every model family."""
    model = family(name).graph
    onnx.save(model, tmp_path / "m.onnx")
    file = read_onnx(tmp_path / "m.onnx")
    assert [read(tensor) for tensor in file.inputs] == [said(value) for value in model.graph.input]
    assert [read(tensor) for tensor in file.outputs] == [said(value) for value in model.graph.output]
    assert (file.opset, file.ir_version, file.weights) == (14, 8, {})


def test_metadata_and_producer_are_read():
    """`read_onnx` returns a model's producer and its metadata, which holds the contract of the demo model."""
    file = read_onnx(DEMO)
    assert file.producer == "pytorch"
    assert file.metadata["heimdall.contract"].startswith("{")


@pytest.mark.parametrize("name", ["contract.json", "model.onnxtxt", "model.textproto"])
def test_file_extension_does_not_affect_parsing(tmp_path, name):
    """A model is parsed as binary even if the onnx package would treat its file extension as a text format."""
    (tmp_path / name).write_text('{"version": "1"}')
    with pytest.raises(ValueError, match="Error parsing message"):
        read_onnx(tmp_path / name)
    (tmp_path / name).write_bytes(DEMO.read_bytes())
    assert read_onnx(tmp_path / name).opset == read_onnx(DEMO).opset


def test_weights_are_not_listed_as_inputs(tmp_path):
    """Weights are not reported as inputs, although old exporters list them among the graph's inputs."""
    model = family("localization_net").graph
    old = onnx.ModelProto()
    old.CopyFrom(model)
    for weight in old.graph.initializer:
        old.graph.input.append(helper.make_tensor_value_info(weight.name, weight.data_type, list(weight.dims)))
    onnx.save(old, tmp_path / "m.onnx")
    assert [tensor.name for tensor in read_onnx(tmp_path / "m.onnx").inputs] == ["mel_spectrogram"]


def external(name):
    """Build a tensor that is stored in another file."""
    tensor = numpy_helper.from_array(np.zeros(4, np.float32), name)
    onnx.external_data_helper.set_external_data(tensor, "secrets.bin")
    tensor.ClearField("raw_data")
    return tensor


def in_a_constant():
    """Return the nodes and weights of a graph with external data in a Constant node."""
    return [helper.make_node("Constant", [], ["y"], value=external("hidden"))], []


def in_an_inner_graph():
    """Return the nodes and weights of a graph with external data in an If branch."""
    out = helper.make_tensor_value_info("y", TensorProto.FLOAT, [4])
    branch = helper.make_graph([helper.make_node("Identity", ["hidden"], ["y"])], "b", [], [out], [external("hidden")])
    return [helper.make_node("If", ["x"], ["y"], then_branch=branch, else_branch=branch)], []


def among_the_weights():
    """Return the nodes and weights of a graph with external data in an initialiser."""
    return [helper.make_node("Identity", ["hidden"], ["y"])], [external("hidden")]


@pytest.mark.parametrize("hidden", [in_a_constant, in_an_inner_graph, among_the_weights])
def test_external_data_is_found_anywhere_in_the_graph(tmp_path, hidden):
    """External tensors are detected in weights, constants and subgraphs."""
    nodes, weights = hidden()
    inputs = [helper.make_tensor_value_info("x", TensorProto.BOOL, [])]
    outputs = [helper.make_tensor_value_info("y", TensorProto.FLOAT, [4])]
    model = helper.make_model(helper.make_graph(nodes, "g", inputs, outputs, weights))
    (tmp_path / "m.onnx").write_bytes(model.SerializeToString())
    assert list(read_onnx(tmp_path / "m.onnx").weights) == ["secrets.bin"]


def test_external_data_in_a_function_is_found(tmp_path):
    """The search for external data includes the nodes of model-local functions."""
    function = helper.make_function("own", "f", [], ["y"], in_a_constant()[0], [helper.make_opsetid("", 17)])
    outputs = [helper.make_tensor_value_info("y", TensorProto.FLOAT, [4])]
    graph = helper.make_graph([helper.make_node("f", [], ["y"], domain="own")], "g", [], outputs)
    model = helper.make_model(graph, functions=[function], opset_imports=[helper.make_opsetid("own", 1)])
    (tmp_path / "m.onnx").write_bytes(model.SerializeToString())
    file = read_onnx(tmp_path / "m.onnx")
    assert list(file.weights) == ["secrets.bin"]
    assert file.opset is None


@given(st.integers(0, 20_000), st.integers(0, 255))
def test_corrupted_model_is_parsed_or_raises_value_error(tmp_path_factory, place, byte):
    """Changing an arbitrary byte of a model file causes no exception other than `ValueError`."""
    whole = bytearray(family("slot_net").graph.SerializeToString())
    whole[place % len(whole)] = byte
    path = tmp_path_factory.getbasetemp() / "damaged.onnx"
    path.write_bytes(whole)
    with suppress(ValueError):
        assert read_onnx(path).outputs
