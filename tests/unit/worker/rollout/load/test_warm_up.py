"""Tests that a costly model is run on fewer items, and that its validation still finds every fault."""

import numpy as np
import onnx
import pytest
from onnx import helper, numpy_helper

from heimdall.errors import ModelRejected
from heimdall.inference.model.session import OnnxSession
from tests.support.checked_models import changed
from tests.support.children import children_in_process  # noqa: F401
from tests.support.graphs import Shape, contract, record
from worker.rollout.load import loading, proof
from worker.rollout.load.loading import LoadOptions
from worker.rollout.version_files import stored_digest


@pytest.fixture(autouse=True)
def costly(monkeypatch):
    """Let every run count as costly."""
    for module in (loading, proof):
        monkeypatch.setattr(module, "COSTLY_S", 0.0)


@pytest.fixture
def sizes(monkeypatch):
    """Return a list that gets the batch size of every run."""
    seen, run = [], OnnxSession.run

    def noted(self, outputs, feed):
        seen.append(len(feed["mel"]))
        return run(self, outputs, feed)

    monkeypatch.setattr(OnnxSession, "run", noted)
    return seen


def load(model, **options):
    """Load a model as a worker does."""
    return proof.load_proven(model.parent, record(stored_digest(model.parent)), LoadOptions(32, **options))


def test_each_large_batch_is_run_once_per_machine(tmp_path, sizes):
    """Another process runs only the golden vectors and the two smallest sizes, and knows a full batch's time."""
    model = changed(tmp_path)
    load(model)
    assert [size for size in sizes if size > 2] == [3, 4, 8, 16, 32]
    sizes.clear()
    assert 0 < load(model).model.session.full_batch_s < float("inf")
    assert sizes == [1, 1, 1, 2]


@pytest.mark.parametrize("document", [None, contract()], ids=["golden vectors", "none"])
@pytest.mark.parametrize("size", [2, 4, 16, 32])
def test_model_that_fails_on_a_large_batch_is_rejected(tmp_path, size, document):
    """Without golden vectors, the empty inputs of the warm-up show it."""
    model = changed(tmp_path, Shape(fails_from_batch=size), document)
    with pytest.raises(ModelRejected, match=f"a batch of {size} "):
        load(model, require_golden=False)


def wrong_only_in_a_batch_of(size):
    """Return a change that moves the positions by a degree, if the batch has this size."""

    def change(model):
        next(node for node in model.graph.node if "position" in node.output).output[0] = "own"
        model.graph.initializer.append(numpy_helper.from_array(np.array([size]), "odd_size"))
        model.graph.node.extend(
            [
                helper.make_node("Shape", ["own"], ["items"], end=1),
                helper.make_node("Equal", ["items", "odd_size"], ["is_odd"]),
                helper.make_node("Cast", ["is_odd"], ["error"], to=onnx.TensorProto.FLOAT),
                helper.make_node("Add", ["own", "error"], ["position"]),
            ]
        )

    return change


@pytest.mark.parametrize("size", [3, 8, 32])
def test_model_that_is_wrong_in_one_size_is_rejected(tmp_path, size):
    """The sizes that the warm-up leaves out are compared with single runs."""
    with pytest.raises(ModelRejected, match=f"mixes the items of a batch.* in a batch of {size}"):
        load(changed(tmp_path, change=wrong_only_in_a_batch_of(size)))
