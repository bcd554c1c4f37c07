"""A `contract.json` beside `model.onnx` that contradicts the embedded contract is refused, unless it is named."""

import json
import shutil

import pytest

from heimdall.errors import ModelRejected
from heimdall.inference.builtin import BUILTIN
from heimdall.inference.contract.document import METADATA_KEY
from heimdall.inference.model.loading import contract_in
from heimdall.inference.model.session import SessionOptions
from heimdall_apps.cli.commands.model.inputs import candidate
from worker.rollout.load.loading import open_model
from worker.rollout.onnx_file import read_onnx


@pytest.fixture
def model_with(tmp_path):
    """Return a function that copies the built-in model, and puts its contract beside it with some fields changed."""

    def write(**changes):
        contract = json.loads(read_onnx(BUILTIN).metadata[METADATA_KEY]) | changes
        (tmp_path / "contract.json").write_text(json.dumps(contract, indent=4, sort_keys=True))
        return shutil.copy(BUILTIN, tmp_path / "model.onnx")

    return write


def test_library_and_commands_refuse_it_and_name_the_difference(model_with):
    """A stale file would move every fix."""
    model, expected = model_with(max_batch=3), "embedded contract: max_batch is 3 instead of null."
    with pytest.raises(ModelRejected, match=expected):
        contract_in(model)
    with pytest.raises(ModelRejected, match=expected), candidate(str(model), None, ""):
        pass


def test_another_layout_and_other_golden_vectors_are_accepted(model_with):
    """A default that is spelt out changes no fix either."""
    assert not contract_in(model_with(max_batch=None, golden=[])).golden


def test_contract_that_is_named_or_registered_is_used(model_with):
    """The replacement is wanted then."""
    model = model_with(max_batch=3)
    with candidate(str(model), model.with_name("contract.json"), "") as found:
        assert found.contract == model.with_name("contract.json")
    assert open_model(model.parent, SessionOptions())[0].contract.max_batch == 3
