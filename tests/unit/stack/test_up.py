"""The parts of `heimdall up` that need no server."""

import fcntl
import json
import os
import shutil
import signal
from unittest.mock import Mock

import onnx
import pytest
from typer.testing import CliRunner

from heimdall.cli import app
from heimdall.commands.common import up_state
from heimdall.demo import TORINO_MODEL
from heimdall.model.files import file_digest
from heimdall.solver import BUILTIN
from tests.support.worlds import copied_registry
from worker.rollout.registry.client import Registry
from worker.stack import installation
from worker.stack.errors import LocalStackError
from worker.stack.stack import Stack, contract_file

VARIABLES = {"HEIMDALL_AMQP_URL": "amqp://guest:guest@127.0.0.1:1", "HEIMDALL_REDIS_URL": "redis://127.0.0.1:2/0"}


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """The folder of an `up` that was killed. Commands change neither this process's environment nor its signals."""
    monkeypatch.setattr(os, "environ", {**os.environ, up_state.DIRECTORY_VARIABLE: str(tmp_path)})
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    (tmp_path / up_state.STATE).write_text(json.dumps({"variables": VARIABLES, "urls": {"map": "http://map"}}))
    (tmp_path / up_state.LOCK).write_text("123\n")
    return tmp_path


@pytest.fixture
def running(folder):
    """The same while it runs."""
    with (folder / up_state.LOCK).open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield folder


def test_a_command_without_a_url_uses_the_running_one(running):
    """Nothing listens there, and the error shows where the command went."""
    ran = CliRunner().invoke(app, ["result", "some-job"])
    assert "127.0.0.1:2" in ran.output


def test_a_state_file_without_its_process_is_ignored(folder):
    """SIGKILL leaves the file."""
    assert up_state.defaults(["locate"], {}) == {}


@pytest.mark.parametrize("text", ["", "[]", "{}", '{"variables": 1}'])
def test_a_damaged_state_file_is_ignored(running, text):
    """No command fails because of it."""
    (running / up_state.STATE).write_text(text)
    assert up_state.defaults(["locate"], {}) == {}


@pytest.mark.parametrize(
    ("arguments", "environment", "expected"),
    [
        (["ctl", "promote", "2", "--url", "amqp://other"], {}, []),
        (["ctl", "promote", "2", "--amqp-url=amqp://other"], {}, []),
        (["ctl", "promote", "2"], {"HEIMDALL_AMQP_URL": "amqp://other"}, []),
        (["doctor"], {"RABBITMQ_HOST": "other"}, []),
        (["locate"], {"RABBITMQ_HOST": "other", "HEIMDALL_AMQP_URL": ""}, list(VARIABLES)),
        (["locate"], {"HEIMDALL_REDIS_URL": "redis://mine"}, ["HEIMDALL_AMQP_URL"]),
        (["locate"], {"HEIMDALL_AMQP_URL": VARIABLES["HEIMDALL_AMQP_URL"] + "/"}, ["HEIMDALL_REDIS_URL"]),
    ],
)
def test_what_the_user_names_comes_first(running, arguments, environment, expected):
    """A command for another broker must not get this one's Redis or registry."""
    assert list(up_state.defaults(arguments, environment)) == expected


def test_a_second_one_names_the_first(running):
    """It leaves the first one's state alone."""
    ran = CliRunner().invoke(app, ["up"])
    assert ran.exit_code == 2
    assert "already running, as process 123, with its map at http://map" in ran.output
    assert up_state.running_variables() == VARIABLES


def test_a_model_that_cannot_serve_is_refused_before_anything_starts(folder):
    """The registry would keep it in production."""
    (folder / "bad.onnx").write_text("no model")
    ran = CliRunner().invoke(app, ["up", "--model", str(folder / "bad.onnx")])
    assert ran.exit_code == 2
    assert "bad.onnx" in ran.output
    assert not (folder / "data").exists()


def test_a_model_with_weights_in_another_file_is_sent_to_register(folder):
    """The registry would get the graph alone."""
    onnx.save_model(onnx.load(TORINO_MODEL), folder / "split.onnx", save_as_external_data=True)
    ran = CliRunner().invoke(app, ["up", "--model", str(folder / "split.onnx")], env={"COLUMNS": "300"})
    assert (ran.exit_code, "use `heimdall model register`" in ran.output) == (2, True), ran.output


def test_a_source_that_is_not_there_is_an_error_and_leaves_no_state(folder, monkeypatch):
    """The old state file is gone, too."""
    monkeypatch.setitem(os.environ, "PATH", str(folder))
    monkeypatch.delitem(os.environ, "HEIMDALL_TEST_REDIS_URL", raising=False)
    ran = CliRunner().invoke(app, ["up", "--servers", "installed"])
    assert ran.exit_code == 1
    assert "-server is not installed" in ran.output
    assert not (folder / up_state.STATE).exists()


def test_a_server_is_restarted_once_and_alarms_are_told(tmp_path):
    """One that ends again at once ends `up`, which names it."""
    told, store = [], Mock(running=False)
    broker = Mock(running=True, alarm_changes=Mock(side_effect=[[("disk", True), ("disk", False)], []]))
    running = installation.Installation(Stack(broker, store, tmp_path), {}, "1", told.append)
    running.check()
    assert told == [
        "Redis has ended, and is started again",
        "Redis is running again",
        "RabbitMQ's disk alarm is on: it takes no jobs until more disk space is free",
        "RabbitMQ's disk alarm is over",
    ]
    with pytest.raises(LocalStackError, match="Redis has ended twice"):
        running.check()
    store.start.assert_called_once_with()


def test_which_model_is_served(registry_file, tmp_path, monkeypatch):
    """The user's choice lasts, a restart registers nothing again, and the built-in model follows the release."""
    registry = Registry(copied_registry(registry_file, tmp_path), "heimdall")
    assert installation.serve_model(registry, None, tmp_path) == "1"
    assert installation.serve_model(registry, BUILTIN, tmp_path) == "2"
    assert installation.serve_model(registry, BUILTIN, tmp_path) == "2"
    assert installation.serve_model(registry, None, tmp_path) == "2"
    monkeypatch.setattr(installation, "BUILTIN", TORINO_MODEL)
    assert installation.serve_model(registry, None, tmp_path) == "3"
    assert registry.find(alias="production").digest == file_digest(TORINO_MODEL)


def test_a_contract_file_counts_only_where_the_worker_would_read_it(tmp_path):
    """Another model's contract may lie in the same folder."""
    contract = tmp_path / "contract.json"
    contract.write_text("{}")
    assert contract_file(shutil.copy(TORINO_MODEL, tmp_path / "own.onnx")) is None
