"""`--force` replaces a model command's earlier output, and no file of another kind."""

import io

import numpy as np
import pytest

from heimdall_apps.cli.commands.model.inputs import NoSuchModel
from heimdall_apps.cli.commands.model.options import FileKind, check_output
from tests.support.checkout import ROOT


def contents():
    """Return a file of each kind, and others that lie beside them."""
    archive = io.BytesIO()
    np.savez(archive, features=np.zeros(3))
    return {
        FileKind.CONTRACT: (ROOT / "examples/contracts/heimdall_net.json").read_bytes(),
        FileKind.TRAINING_SET: archive.getvalue(),
        FileKind.MODEL: (ROOT / "examples/models/torino.onnx").read_bytes(),
        "table": b"id,latitude,longitude\n",
        "map": b'{"type": "FeatureCollection", "features": []}',
    }


@pytest.mark.parametrize("kind", FileKind)
def test_only_a_file_of_the_same_kind_is_replaced(tmp_path, kind):
    """The name says nothing: it may be a typo for the input's."""
    file = tmp_path / "output"
    for existing, content in contents().items():
        file.write_bytes(content)
        if existing is kind:
            check_output(file, kind, force=True)
            continue
        with pytest.raises(NoSuchModel, match="would overwrite a file that is no"):
            check_output(file, kind, force=True)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_contract_from_powershell_is_replaced(tmp_path, encoding):
    """Its `>` changes the encoding. Another document in that encoding is still kept."""
    file = tmp_path / "contract.json"
    file.write_text(contents()[FileKind.CONTRACT].decode(), encoding)
    check_output(file, FileKind.CONTRACT, force=True)
    file.write_text(contents()["map"].decode(), encoding)
    with pytest.raises(NoSuchModel, match="would overwrite a file that is no contract"):
        check_output(file, FileKind.CONTRACT, force=True)
