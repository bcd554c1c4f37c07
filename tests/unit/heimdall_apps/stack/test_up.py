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

from heimdall.inference.builtin import BUILTIN
from heimdall.inference.model.files import file_digest
from heimdall_apps.cli.commands.ctl.registry_changes import Rollouts
from heimdall_apps.cli.main import app
from heimdall_apps.demo import TORINO_MODEL
from heimdall_apps.stack import installation, policy, up_state
from heimdall_apps.stack.errors import LocalStackError
from heimdall_apps.stack.foreign_registry import note_on_ignored_registry
from heimdall_apps.stack.stack import Stack, contract_file
from tests.support.waiting import wait_until
from tests.support.worlds import copied_registry
from worker.rollout.registry.client import Registry

VARIABLES = {"HEIMDALL_AMQP_URL": "amqp://guest:guest@127.0.0.1:1", "HEIMDALL_REDIS_URL": "redis://127.0.0.1:2/0"}


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """Create the state folder of a killed `heimdall up`, and isolate the environment and signal handlers."""
    monkeypatch.setattr(os, "environ", {**os.environ, up_state.DIRECTORY_VARIABLE: str(tmp_path)})
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    (tmp_path / up_state.STATE).write_text(json.dumps({"variables": VARIABLES, "urls": {"map": "http://map"}}))
    (tmp_path / up_state.LOCK).write_text("123\n")
    return tmp_path


@pytest.fixture
def running(folder):
    """Hold the state folder's lock, so that `heimdall up` appears to be running."""
    with (folder / up_state.LOCK).open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield folder


def test_command_without_a_url_uses_the_running_stack(running):
    """The connection error shows that the command took its URL from the state file of `heimdall up`."""
    ran = CliRunner().invoke(app, ["result", "some-job"])
    assert "127.0.0.1:2" in ran.output


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        (["--tracking-uri", "sqlite:///none.db"], "there is no registry"),
        (["--tracking-uri", "sqlite:///none.db", "--model", "builtin"], "--model would change"),
        (["--tracking-uri", "sqlite:none.db"], "the tracking URI is not valid"),
        (["--name", "theirs"], "--name needs --tracking-uri"),
    ],
)
def test_mistake_about_the_users_registry_is_refused_before_anything_starts(folder, options, reason):
    """The servers take long to start."""
    ran = CliRunner().invoke(app, ["up", *options])
    assert (ran.exit_code, reason in " ".join(ran.stderr.split())) == (2, True), ran.output
    assert not (folder / "data").exists()


@pytest.mark.parametrize("variable", ["HEIMDALL_MLFLOW_TRACKING_URI", "MLFLOW_TRACKING_URI"])
def test_registry_in_the_environment_is_not_ignored_silently(variable):
    """The line that `up` itself has printed gives no note."""
    assert f'--tracking-uri "${variable}"' in note_on_ignored_registry({variable: "http://theirs"}, "sqlite:///own")
    assert note_on_ignored_registry({variable: "sqlite:///own"}, "sqlite:///own") is None


def test_a_state_file_without_its_process_is_ignored(folder):
    """A state file left behind by SIGKILL provides no default URLs."""
    assert up_state.defaults(["locate"], {}) == {}


@pytest.mark.parametrize("text", ["", "[]", "{}", '{"variables": 1}'])
def test_a_damaged_state_file_is_ignored(running, text):
    """A corrupt state file provides no defaults and makes no command fail."""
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
def test_explicit_urls_override_the_running_stack(running, arguments, environment, expected):
    """A command aimed at another broker must not use the local stack's Redis or registry."""
    assert list(up_state.defaults(arguments, environment)) == expected


def test_second_up_command_reports_that_the_stack_is_already_running(running):
    """A second `heimdall up` exits with an error and leaves the first one's state unchanged."""
    ran = CliRunner().invoke(app, ["up"])
    assert ran.exit_code == 2
    assert "already running, as process 123, with its map at http://map" in ran.output
    assert up_state.running_variables() == VARIABLES


def test_invalid_model_is_rejected_before_any_server_starts(folder):
    """An invalid model must not be registered, because it would stay in production across restarts."""
    (folder / "bad.onnx").write_text("no model")
    ran = CliRunner().invoke(app, ["up", "--model", str(folder / "bad.onnx")])
    assert ran.exit_code == 2
    assert "bad.onnx" in ran.output
    assert not (folder / "data").exists()


def test_model_with_external_weights_is_rejected_with_a_hint(folder):
    """`heimdall up` rejects a model with external weights, and suggests `heimdall model register`.

    `heimdall up` itself would register the graph without its weights.
    """
    onnx.save_model(onnx.load(TORINO_MODEL), folder / "split.onnx", save_as_external_data=True)
    ran = CliRunner().invoke(app, ["up", "--model", str(folder / "split.onnx")], env={"COLUMNS": "300"})
    assert (ran.exit_code, "use `heimdall model register`" in ran.output) == (2, True), ran.output


def test_missing_server_program_is_an_error_and_leaves_no_state(folder, monkeypatch):
    """`heimdall up` fails and leaves no state file if a server executable is missing.

    A failed start also removes the state file of the previous run.
    """
    monkeypatch.setitem(os.environ, "PATH", str(folder))
    monkeypatch.delitem(os.environ, "HEIMDALL_TEST_REDIS_URL", raising=False)
    ran = CliRunner().invoke(app, ["up", "--servers", "installed"])
    assert ran.exit_code == 1
    assert "-server is not installed" in ran.output
    assert not (folder / up_state.STATE).exists()


def test_dead_server_is_restarted_once_and_alarms_are_reported(tmp_path):
    """If a restarted server dies again immediately, `up` stops with an error that names it."""
    told, store = [], Mock(running=False)
    broker = Mock(running=True, alarm_changes=Mock(side_effect=[[("disk", True), ("disk", False)], []]))
    running = installation.Installation(Stack(broker, store, tmp_path), {}, "1", "token", told.append)
    running.check()
    assert told == [
        "Redis has stopped, and is being restarted",
        "Redis is running again",
        "RabbitMQ's disk alarm is on, so RabbitMQ accepts no jobs until more disk space is free",
        "RabbitMQ's disk alarm is over",
    ]
    with pytest.raises(LocalStackError, match="Redis has stopped twice"):
        running.check()
    store.start.assert_called_once_with()


def test_service_that_ends_twice_stops_the_installation_with_its_log(tmp_path):
    """The first time, it is restarted."""
    live_map = Mock(running=False, returncode=3, log_text=lambda: "no port left")
    stack = Stack(Mock(alarm_changes=list), Mock(), tmp_path)
    running = installation.Installation(stack, {"map": live_map}, "1", "token", lambda _: None)
    running.check()
    with pytest.raises(LocalStackError, match=r"(?s)the map has stopped twice.*code 3.*no port left"):
        running.check()
    live_map.start.assert_called_once_with()


def test_policy_that_times_out_is_noted_once_and_tried_again(monkeypatch):
    """The start goes on meanwhile."""
    monkeypatch.setattr(policy, "_RETRY_S", 0)
    told, broker = [], Mock(ctl=Mock(side_effect=[LocalStackError("no answer")] * 2 + [""]))
    with policy.setting_policy(broker, told.append):
        wait_until(lambda: broker.ctl.call_count == 3, "the third attempt")
    assert [note.endswith("no answer") for note in told] == [True]


def test_served_model_persists_and_the_builtin_model_is_upgraded(registry_file, tmp_path, monkeypatch):
    """A restart keeps the chosen model without re-registering it, but picks up a new built-in model."""
    registry = Registry(copied_registry(registry_file, tmp_path), "heimdall")
    assert installation.serve_model(registry, None, tmp_path) == "1"
    assert installation.serve_model(registry, BUILTIN, tmp_path) == "2"
    assert installation.serve_model(registry, BUILTIN, tmp_path) == "2"
    assert installation.serve_model(registry, None, tmp_path) == "2"
    monkeypatch.setattr(installation, "BUILTIN", TORINO_MODEL)
    assert installation.serve_model(registry, None, tmp_path) == "3"
    assert registry.find(alias="production").digest == file_digest(TORINO_MODEL)


def test_builtin_model_is_upgraded_only_after_a_trial_and_can_be_rolled_back(registry_file, tmp_path, monkeypatch):
    """Each step is announced, and a restart does not undo the rollback."""
    registry, said = Rollouts(copied_registry(registry_file, tmp_path), "heimdall"), []
    assert installation.serve_model(registry, BUILTIN, tmp_path) == "2"
    registry.canary("1", 10.0)
    monkeypatch.setattr(installation, "BUILTIN", TORINO_MODEL)
    assert installation.serve_model(registry, None, tmp_path, said.append) == "2"
    registry.end("canary")
    assert installation.serve_model(registry, None, tmp_path, said.append) == "3"
    assert "version 1 is on trial" in said[0]
    assert "built-in model is now in production, as version 3. To return to version 2" in said[1]
    registry.rollback("operator", registry.rollback_choice("3"))
    assert installation.serve_model(registry, None, tmp_path, said.append) == "2"
    assert len(said) == 2


def test_unrelated_contract_file_next_to_a_model_is_ignored(tmp_path):
    """An unrelated contract.json in a model's folder is ignored, because it may belong to a different model."""
    contract = tmp_path / "contract.json"
    contract.write_text("{}")
    assert contract_file(shutil.copy(TORINO_MODEL, tmp_path / "own.onnx")) is None
