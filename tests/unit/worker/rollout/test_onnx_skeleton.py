"""Tests that a graph is read without its large weights, and still means the same."""

import numpy as np
import onnx
import pytest
from hypothesis import given
from hypothesis import strategies as st
from onnx import helper, numpy_helper

from tests.support.ballast import with_ballast
from tests.support.graphs import graph
from worker.rollout.onnx_file import read_onnx, structure_of
from worker.rollout.onnx_skeleton import LARGE_BYTES, read_skeleton


@pytest.fixture(scope="module")
def whole():
    """Return a model with large weights, with a large constant in a node, and with large metadata."""
    model = with_ballast(512, layers=2)(graph())
    table = numpy_helper.from_array(np.arange(LARGE_BYTES, dtype=np.float32), "table")
    model.graph.node.append(helper.make_node("Constant", [], ["table"], value=table))
    helper.set_model_props(model, {"notes": "x" * LARGE_BYTES})
    return model


def tensors(model):
    """Return a model's weights and its last node's constant."""
    return [*model.graph.initializer, model.graph.node[-1].attribute[0].t]


def test_large_tensors_point_to_their_place_in_the_file(tmp_path, whole):
    """The onnx package reads the same values from there, and the file counts as self-contained."""
    onnx.save(whole, path := tmp_path / "whole.onnx")
    skeleton = read_skeleton(path)
    assert [tensor.name for tensor in tensors(skeleton) if tensor.external_data] == ["ballast0", "ballast1", "table"]
    assert skeleton.ByteSize() < 1.1 * LARGE_BYTES
    for ours, theirs in zip(tensors(skeleton), tensors(whole), strict=True):
        np.testing.assert_array_equal(numpy_helper.to_array(ours, str(tmp_path)), numpy_helper.to_array(theirs))
    assert (read_onnx(path).weights, len(read_onnx(path).metadata["notes"])) == ({}, LARGE_BYTES)


@pytest.mark.parametrize("content", [b"\0", b"\xff", b"\x0b", b"text "], ids=repr)
def test_large_file_of_another_kind_is_no_model(tmp_path, content):
    """It is refused with a ValueError."""
    (tmp_path / "other").write_bytes(content * 2 * LARGE_BYTES)
    with pytest.raises(ValueError, match=r"byte|pars"):
        read_skeleton(tmp_path / "other")


def test_file_that_is_cut_short_is_no_model(tmp_path, whole):
    """Its skipped weights would lie beyond its end."""
    (tmp_path / "cut.onnx").write_bytes(whole.SerializeToString()[: 2 * LARGE_BYTES])
    with pytest.raises(ValueError, match="is cut short"):
        read_skeleton(tmp_path / "cut.onnx")


@given(st.integers(0, 3000), st.integers(0, 255))
def test_damaged_large_model_raises_no_other_error(tmp_path_factory, place, byte):
    """Its structure is either read or empty."""
    content = bytearray(with_ballast(512)(graph()).SerializeToString())
    content[place] = byte
    (path := tmp_path_factory.getbasetemp() / "damaged-large.onnx").write_bytes(content)
    file = structure_of(path)
    assert bool(file.outputs) == bool(file.ir_version)
