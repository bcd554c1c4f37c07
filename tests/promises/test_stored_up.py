"""The folder of a released `heimdall up` opens whole. Its queues are checked in `tests.unit.stack.test_kept`."""

import fcntl
import json
import shutil
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from heimdall.commands.common import up_state
from tests.promises.test_stored import RELEASED
from worker.stack import installation
from worker.stack.kept.folder import open_folder


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """As 0.3.0 left it."""
    (tmp_path / "data/redis").mkdir(parents=True)
    for name, place in {"ports.json": ".", "state.json": ".", "builtin.digest": "data"}.items():
        shutil.copy(RELEASED / f"0dfad63/up-{name}", tmp_path / place / name)
    monkeypatch.setenv(up_state.DIRECTORY_VARIABLE, str(tmp_path))
    return tmp_path


def test_its_addresses_stay_valid(folder):
    """It keeps its ports and gets no password, but a format version."""
    assert installation._last_ports(folder) == json.loads((folder / "ports.json").read_bytes())
    assert open_folder(folder / "data") is None
    assert json.loads((folder / "data/format.json").read_bytes()) == {"format_version": 2, "password": None}


def test_its_password_stays_valid(folder):
    """0.4.0 gave a new folder one, which its servers' data and its user's programs have."""
    stored = shutil.copy(RELEASED / "9b3cb62/up-format.json", folder / "data/format.json").read_bytes()
    assert open_folder(folder / "data") == json.loads(stored)["password"]
    assert (folder / "data/format.json").read_bytes() == stored


def test_commands_find_it_while_that_release_runs(folder):
    """As during an upgrade."""
    with (folder / up_state.LOCK).open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        assert up_state.running_variables() == json.loads((folder / "state.json").read_bytes())["variables"]


def test_its_built_in_model_is_replaced_by_the_next(folder, monkeypatch):
    """The digest tells it from a model that the user has chosen."""
    served = SimpleNamespace(version="1", digest=(folder / "data/builtin.digest").read_text())
    monkeypatch.setattr(installation, "_production", lambda _: served)
    monkeypatch.setattr(installation, "BUILTIN", RELEASED / "0dfad63/builtin.onnx")
    registry = Mock(register=Mock(return_value="2"))
    assert installation.serve_model(registry, None, folder / "data") == "1"
    monkeypatch.setattr(installation, "BUILTIN", RELEASED / "eab9504/anywhere.onnx")
    assert installation.serve_model(registry, None, folder / "data") == "2"
