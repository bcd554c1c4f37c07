"""Tests that a model is rejected if the items in a batch influence each other."""

import numpy as np
import onnx
import pytest
from onnx import helper, numpy_helper

from heimdall.errors import ModelRejected
from heimdall.model.files import file_digest
from tests.support.graphs import LINEAR, Shape, contract, iq_golden, record, tensor_golden, write
from worker.rollout.loading import LoadOptions, load_version


def first_item_for_all(model):
    """Give every item the position of the first, as a broadcast over axis 0 does."""
    nodes = list(model.graph.node)
    last = next(node for node in nodes if "position" in node.output)
    last.output[0] = "own"
    model.graph.initializer.append(numpy_helper.from_array(np.array([0], np.int64), "zero_row"))
    model.graph.node.extend(
        [
            helper.make_node("Gather", ["own", "zero_row"], ["first"], axis=0),
            helper.make_node("Shape", ["own"], ["shape"]),
            helper.make_node("Expand", ["first", "shape"], ["position"]),
        ]
    )


def changed(directory, change, document):
    """Write a model with `change` applied to its graph, and return its registry record."""
    write(directory, beside=document)
    model = onnx.load(directory / "model.onnx")
    change(model)
    onnx.save(model, directory / "model.onnx")
    return record(file_digest(directory / "model.onnx"))


def goldens():
    """Return golden vectors that pass at a batch size of 1, even if the model mixes up the items of a batch."""
    return [iq_golden(contract(), LINEAR)]


@pytest.mark.parametrize("golden", [goldens(), [tensor_golden(LINEAR)]], ids=["a recording", "tensors"])
def test_model_that_mixes_batch_items_is_rejected(tmp_path, golden):
    """The model loads with a batch size of 1, but is rejected when larger batches are allowed."""
    written = changed(tmp_path, first_item_for_all, contract(golden=golden))
    load_version(tmp_path, written, LoadOptions(1))
    with pytest.raises(ModelRejected, match="mixes the items of a batch"):
        load_version(tmp_path, written, LoadOptions(8))


def test_max_batch_of_one_allows_a_model_that_mixes_items(tmp_path):
    """A contract with `max_batch=1` limits the worker to single-item runs."""
    written = changed(tmp_path, first_item_for_all, contract(golden=goldens(), max_batch=1))
    version = load_version(tmp_path, written, LoadOptions(8))
    assert version.model.contract.limited(8) == 1


def test_model_with_independent_batch_items_is_accepted(tmp_path):
    """A correct model passes with both IQ and tensor golden vectors at batch sizes up to 32."""
    written = write(tmp_path, beside=contract(golden=[*goldens(), tensor_golden(LINEAR)]))
    load_version(tmp_path, written, LoadOptions(32))


def test_fixed_batch_graph_needs_max_batch_in_its_contract(tmp_path):
    """A graph with a fixed batch size of 1 is rejected unless its contract sets `max_batch=1`."""
    shape = Shape(mel_shape=(1, 3, 8, 4), mask="")
    inputs = {"mel": contract()["inputs"]["mel"]}
    document = contract(inputs=inputs, golden=[tensor_golden(Shape(mask=""))])
    written = write(tmp_path, shape, beside=document)
    with pytest.raises(ModelRejected, match="fixed batch of 1"):
        load_version(tmp_path, written, LoadOptions(8))
    written = write(
        tmp_path, shape, beside=contract(inputs=inputs, golden=[tensor_golden(Shape(mask=""))], max_batch=1)
    )
    assert load_version(tmp_path, written, LoadOptions(8)).label == "7"
