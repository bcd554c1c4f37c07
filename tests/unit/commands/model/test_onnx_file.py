"""Our reading of ONNX files agrees with the onnx package, and invalid files are refused."""

from contextlib import suppress
from pathlib import Path

import numpy as np
import onnx
import pytest
from hypothesis import given
from hypothesis import strategies as st
from onnx import TensorProto, helper, numpy_helper

from tests.support.families import FAMILIES, family
from worker.commands.model.onnx_file import read_onnx

DEMO = Path(__file__).parents[4] / "examples/models/torino.onnx"


def said(value):
    """Describe an input or output by the onnx package."""
    kind = value.type.tensor_type
    shape = tuple(dim.dim_value or dim.dim_param or None for dim in kind.shape.dim)
    return value.name, helper.tensor_dtype_to_np_dtype(kind.elem_type).name, shape


def read(value):
    """Describe an input or output by our own reading."""
    return value.name, value.dtype, value.shape


@pytest.mark.parametrize("name", FAMILIES)
def test_a_graph_is_read_as_the_onnx_package_reads_it(tmp_path, name):
    """Compares inputs, outputs, opset and version for every model family."""
    model = family(name).graph
    onnx.save(model, tmp_path / "m.onnx")
    file = read_onnx(tmp_path / "m.onnx")
    assert [read(tensor) for tensor in file.inputs] == [said(value) for value in model.graph.input]
    assert [read(tensor) for tensor in file.outputs] == [said(value) for value in model.graph.output]
    assert (file.opset, file.ir_version, file.external) == (14, 8, [])


def test_metadata_and_producer_are_read():
    """The demo model has its contract in its metadata."""
    file = read_onnx(DEMO)
    assert file.producer == "pytorch"
    assert file.metadata["heimdall.contract"].startswith("{")


@pytest.mark.parametrize("name", ["contract.json", "model.onnxtxt", "model.textproto"])
def test_the_name_of_a_file_does_not_decide_how_it_is_read(tmp_path, name):
    """The onnx package would read these as text, and end with an error of its parser."""
    (tmp_path / name).write_text('{"version": "1"}')
    with pytest.raises(ValueError, match="Error parsing message"):
        read_onnx(tmp_path / name)
    (tmp_path / name).write_bytes(DEMO.read_bytes())
    assert read_onnx(tmp_path / name).opset == read_onnx(DEMO).opset


def test_weights_are_no_inputs(tmp_path):
    """Old exports list the weights among the inputs."""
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
    """Build nodes with the tensor as an attribute."""
    return [helper.make_node("Constant", [], ["y"], value=external("hidden"))], []


def in_an_inner_graph():
    """Build nodes with the tensor among the weights of a branch."""
    out = helper.make_tensor_value_info("y", TensorProto.FLOAT, [4])
    branch = helper.make_graph([helper.make_node("Identity", ["hidden"], ["y"])], "b", [], [out], [external("hidden")])
    return [helper.make_node("If", ["x"], ["y"], then_branch=branch, else_branch=branch)], []


def among_the_weights():
    """Build a graph with the tensor among its weights."""
    return [helper.make_node("Identity", ["hidden"], ["y"])], [external("hidden")]


@pytest.mark.parametrize("hidden", [in_a_constant, in_an_inner_graph, among_the_weights])
def test_external_data_is_found_wherever_it_hides(tmp_path, hidden):
    """It may be in weights, constants and branches."""
    nodes, weights = hidden()
    inputs = [helper.make_tensor_value_info("x", TensorProto.BOOL, [])]
    outputs = [helper.make_tensor_value_info("y", TensorProto.FLOAT, [4])]
    model = helper.make_model(helper.make_graph(nodes, "g", inputs, outputs, weights))
    (tmp_path / "m.onnx").write_bytes(model.SerializeToString())
    assert set(read_onnx(tmp_path / "m.onnx").external) == {("hidden", "secrets.bin")}


def test_external_data_in_a_function_is_found(tmp_path):
    """Functions in the model have their own nodes."""
    function = helper.make_function("own", "f", [], ["y"], in_a_constant()[0], [helper.make_opsetid("", 17)])
    outputs = [helper.make_tensor_value_info("y", TensorProto.FLOAT, [4])]
    graph = helper.make_graph([helper.make_node("f", [], ["y"], domain="own")], "g", [], outputs)
    model = helper.make_model(graph, functions=[function], opset_imports=[helper.make_opsetid("own", 1)])
    (tmp_path / "m.onnx").write_bytes(model.SerializeToString())
    file = read_onnx(tmp_path / "m.onnx")
    assert file.external == [("hidden", "secrets.bin")]
    assert file.opset is None


@given(st.integers(0, 20_000), st.integers(0, 255))
def test_a_damaged_model_is_read_or_refused(tmp_path_factory, place, byte):
    """One byte is changed anywhere in the structure."""
    whole = bytearray(family("slot_net").graph.SerializeToString())
    whole[place % len(whole)] = byte
    path = tmp_path_factory.getbasetemp() / "damaged.onnx"
    path.write_bytes(whole)
    with suppress(ValueError):
        assert read_onnx(path).outputs
