"""A `contract.json` beside `model.onnx` wins over the embedded contract, but never silently."""

import json
import shutil

import pytest

from heimdall.locating.loading import contract_in
from heimdall.model.contract.document import METADATA_KEY
from heimdall.solver import BUILTIN
from worker.commands.model.inputs import candidate
from worker.commands.model.onnx_file import read_onnx


@pytest.fixture
def model_with(tmp_path):
    """Return a function that copies the built-in model, and puts its contract beside it with some fields changed."""

    def write(**changes):
        contract = json.loads(read_onnx(BUILTIN).metadata[METADATA_KEY]) | changes
        (tmp_path / "contract.json").write_text(json.dumps(contract, indent=4, sort_keys=True))
        return shutil.copy(BUILTIN, tmp_path / "model.onnx")

    return write


def test_library_and_commands_name_the_difference(model_with, caplog, capsys):
    """Both use the file, and say which field it changes."""
    model, expected = model_with(max_batch=3), "embedded contract: max_batch is 3 instead of null."
    assert contract_in(model).max_batch == 3
    assert expected in caplog.text
    with candidate(str(model), None, ""):
        assert expected in capsys.readouterr().err


def test_same_contract_in_another_layout_gives_no_warning(model_with, caplog):
    """A default that is spelt out changes nothing either."""
    contract_in(model_with(max_batch=None))
    assert caplog.text == ""


def test_contract_that_the_user_names_gives_no_warning(model_with, capsys):
    """With `--contract`, the replacement is wanted."""
    model = model_with(max_batch=3)
    with candidate(str(model), model.with_name("contract.json"), ""):
        assert capsys.readouterr().err == ""
