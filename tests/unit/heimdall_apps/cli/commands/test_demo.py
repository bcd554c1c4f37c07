"""Tests of `heimdall demo` without servers. See tests/acceptance/test_up.py for tests with servers."""

import json
import signal

import pytest
from typer.testing import CliRunner

from heimdall.simulation.network import NETWORKS
from heimdall_apps.cli.commands.demo import NetworkName
from heimdall_apps.cli.main import app
from heimdall_apps.demo import TORINO_MODEL
from heimdall_apps.stack.errors import MissingProgram, StartFailed
from heimdall_apps.stack.stack import Stack


@pytest.fixture
def demo(tmp_path, monkeypatch):
    """Return a function that runs the demo with two jobs in an empty folder."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    return lambda *options: CliRunner().invoke(app, ["demo", "--jobs", "2", *options])


def failing_servers(monkeypatch, error):
    """Make server startup raise `error`."""

    def running():
        raise error

    monkeypatch.setattr(Stack, "running", running)


def test_demo_prints_statistics_and_writes_the_fixes(demo, tmp_path):
    """The demo locates both transmitters with a median error below 200 m."""
    ran = demo("--local")
    assert ran.exit_code == 0, ran.output
    last = ran.output.splitlines()[-1]
    assert last.startswith("demo: jobs=2 results=2 errors=0 median_error_m=")
    assert float(dict(word.split("=") for word in last.split()[1:])["median_error_m"]) < 200
    assert json.loads((tmp_path / "out/demo/results.geojson").read_text())["features"]
    assert "simulated scene 2" in (tmp_path / "out/demo/map.html").read_text()


@pytest.mark.parametrize("name", ["map.html", "results.geojson"])
def test_demo_replaces_only_its_own_files(demo, tmp_path, name):
    """A second run replaces the files of the first. A user's file of the same name is kept, and named."""
    assert [demo("--local", "--out", ".", "--jobs", "1").exit_code for _ in range(2)] == [0, 0]
    (tmp_path / name).write_text("the survey of last night")
    ran = demo("--local", "--out", ".")
    assert ran.exit_code == 2
    assert f"would overwrite {name}" in ran.output
    assert "simulating" not in ran.output
    assert (tmp_path / name).read_text() == "the survey of last night"


def test_demo_runs_locally_if_servers_are_not_installed(demo, monkeypatch):
    """The demo prints why no servers are available and then locates the jobs in-process."""
    failing_servers(monkeypatch, MissingProgram("no way to conda-forge"))
    ran = demo()
    assert ran.exit_code == 0
    assert "the servers cannot be started: no way to conda-forge" in ran.output
    assert "results=2" in ran.output


def test_demo_fails_if_a_server_does_not_start(demo, monkeypatch):
    """The demo falls back to local mode only if the servers are missing, not if they crash."""
    failing_servers(monkeypatch, StartFailed("RabbitMQ ended with code 1"))
    ran = demo()
    assert ran.exit_code == 3
    assert "RabbitMQ ended with code 1\nTo run the demo without servers, give --local" in ran.output


def test_demo_fails_if_jobs_get_no_fix(demo):
    """A model trained for different receivers locates nothing, so the demo exits with code 1."""
    ran = demo("northwest", "--local", "--model", str(TORINO_MODEL))
    assert ran.exit_code == 1
    assert "no result: " in ran.output
    assert "results=0 errors=2 median_error_m=none" in ran.output


def test_missing_model_file_is_reported_before_servers_start(demo):
    """A missing model file is reported before any server is started."""
    ran = demo("--model", "absent.onnx")
    assert ran.exit_code == 2
    assert "absent.onnx" in ran.output


def test_demo_command_offers_every_simulated_receiver_network():
    """The demo command offers every simulated receiver network.

    The CLI keeps its own list of their names, because `--help` must work without the `local` extra.
    """
    assert set(NetworkName) == set(NETWORKS)
