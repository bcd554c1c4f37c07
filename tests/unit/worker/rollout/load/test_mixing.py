"""Tests that a model is rejected if the items in a batch influence each other."""

import numpy as np
import onnx
import pytest
from onnx import helper, numpy_helper

from heimdall.errors import ModelRejected
from heimdall.inference.model.files import file_digest
from tests.support.checked_models import failures, proven, report_on
from tests.support.graphs import LINEAR, Shape, contract, iq_golden, record, tensor_golden, write
from worker.rollout.load.loading import LoadOptions, load_version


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


def shifted_in_batches(difference):
    """Return a change that adds `difference` times the largest coordinate to each position in a batch of several."""

    def change(model):
        next(node for node in model.graph.node if "position" in node.output).output[0] = "own"
        constants = {"first": np.int64(0), "unity": np.float32(1), "difference": np.float32(difference)}
        model.graph.initializer.extend(numpy_helper.from_array(np.array(v), name) for name, v in constants.items())
        model.graph.node.extend(
            [
                helper.make_node("Shape", ["own"], ["own_shape"]),
                helper.make_node("Gather", ["own_shape", "first"], ["items"]),
                helper.make_node("Cast", ["items"], ["size"], to=onnx.TensorProto.FLOAT),
                helper.make_node("Sub", ["size", "unity"], ["others"]),
                helper.make_node("Sign", ["others"], ["is_batch"]),
                helper.make_node("ReduceMax", ["own"], ["largest"], axes=[1]),
                helper.make_node("Mul", ["is_batch", "difference"], ["share"]),
                helper.make_node("Mul", ["largest", "share"], ["error"]),
                helper.make_node("Add", ["own", "error"], ["position"]),
            ]
        )

    return change


QUANTISED = {"quantized_from": "sha256:0"}
IN_KM = {"output": "position", "frame": "enu_m", "axes": ["east", "north"], "scale": [1000, 1000]}


@pytest.mark.parametrize(("difference", "failed"), [(1.5e-6, set()), (2e-5, {"batch", "worker"})])
@pytest.mark.parametrize(
    ("shape", "changes"),
    [
        (Shape(position=(45.0, 45.0), uncertainty=(1e-3, 1e-3)), {}),
        (
            Shape(position=(2000.0, 0.0), uncertainty=(0.1, 0.1)),
            {"position": IN_KM | {"origin": {"latitude": 45, "longitude": 7}}},
        ),
    ],
    ids=["degrees", "one coordinate near zero"],
)
def test_rounding_that_depends_on_the_batch_size_is_not_mixing(tmp_path, shape, changes, difference, failed):
    """The worker and `model check` accept a relative difference of 1e-6, although it is metres, and 3 % of sigma."""
    document = proven(shape, area=None, **changes)
    report = report_on(tmp_path, shape, document, change=shifted_in_batches(difference))
    assert {check for check, _ in failures(report)} == failed


@pytest.mark.parametrize(
    ("card", "difference", "failed"),
    [({}, 2e-5, {"batch", "worker"}), (QUANTISED, 2e-5, set()), (QUANTISED, 2e-4, {"batch", "worker"})],
)
def test_only_a_quantised_model_may_differ_in_a_batch_by_its_golden_tolerance(tmp_path, card, difference, failed):
    """The tolerance is 0.002 degrees, and the differences are 0.0009 and 0.009."""
    shape = Shape(uncertainty=(1e-2, 1e-2))
    document = proven(shape, card=card)
    document["golden"] = [vector | {"atol": 2e-3} for vector in document["golden"]]
    report = report_on(tmp_path, shape, document, change=shifted_in_batches(difference))
    assert {check for check, _ in failures(report)} == failed
