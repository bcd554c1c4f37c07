"""Tests that the `model` commands and the library find the same contract for a model file."""

import pytest

from heimdall.inference.model.loading import load_model
from heimdall.inference.model.session import SessionOptions
from heimdall_apps.cli.commands.model.inputs import candidate, contract_document
from tests.support.graphs import contract, write


@pytest.mark.parametrize(
    ("name", "is_embedded", "expected"),
    [("model.onnx", False, "beside"), ("net.onnx", True, "inside"), ("net.onnx", False, "beside")],
)
def test_commands_and_library_choose_the_same_contract(tmp_path, name, is_embedded, expected):
    """`contract.json` applies beside any model without an embedded contract."""
    inside = contract(card={"from": "inside"}) if is_embedded else None
    write(tmp_path, inside=inside, beside=contract(card={"from": "beside"}))
    model = (tmp_path / "model.onnx").rename(tmp_path / name)
    with candidate(str(model), None, "") as found:
        assert contract_document(found)["card"] == {"from": expected}
    assert load_model(model, SessionOptions())[0].contract.card == {"from": expected}


def test_empty_contract_file_that_the_output_is_redirected_to_is_not_read(tmp_path):
    """The shell creates the file before the command starts, which must then use the embedded contract."""
    write(tmp_path, inside=contract(card={"from": "inside"}))
    (tmp_path / "contract.json").write_bytes(b"")
    with candidate(str(tmp_path / "model.onnx"), None, "") as found:
        assert contract_document(found)["card"] == {"from": "inside"}
