"""`heimdall demo` without servers; tests/acceptance/test_up.py has it with them."""

import json
import signal

import pytest
from typer.testing import CliRunner

from heimdall.cli import app
from heimdall.commands.demo import NetworkName
from heimdall.demo import TORINO_MODEL
from heimdall.simulation.network import NETWORKS
from worker.stack import MissingProgram, Stack, StartFailed


@pytest.fixture
def demo(tmp_path, monkeypatch):
    """Run the command with two jobs in an empty folder."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    return lambda *options: CliRunner().invoke(app, ["demo", "--jobs", "2", *options])


def failing_servers(monkeypatch, error):
    """Let the start of the servers raise an error."""

    def running():
        raise error

    monkeypatch.setattr(Stack, "running", running)


def test_it_ends_with_its_figures_and_writes_the_fixes(demo, tmp_path):
    """Both transmitters are found within 200 m."""
    ran = demo("--local")
    assert ran.exit_code == 0, ran.output
    last = ran.output.splitlines()[-1]
    assert last.startswith("demo: jobs=2 results=2 errors=0 median_error_m=")
    assert float(dict(word.split("=") for word in last.split()[1:])["median_error_m"]) < 200
    assert json.loads((tmp_path / "out/demo/results.geojson").read_text())["features"]
    assert "simulated scene 2" in (tmp_path / "out/demo/map.html").read_text()


def test_without_servers_it_says_why_and_runs_locally(demo, monkeypatch):
    """The reason is the one of the last source."""
    failing_servers(monkeypatch, MissingProgram("no way to conda-forge"))
    ran = demo()
    assert ran.exit_code == 0
    assert "no servers: no way to conda-forge" in ran.output
    assert "results=2" in ran.output


def test_a_server_that_fails_is_not_covered_up(demo, monkeypatch):
    """Only missing servers are a reason to run locally."""
    failing_servers(monkeypatch, StartFailed("RabbitMQ ended with code 1"))
    ran = demo()
    assert ran.exit_code == 3
    assert "RabbitMQ ended with code 1\n--local needs no server" in ran.output


def test_jobs_without_a_fix_fail_it(demo):
    """The model knows other receivers."""
    ran = demo("northwest", "--local", "--model", str(TORINO_MODEL))
    assert ran.exit_code == 1
    assert "no result: " in ran.output
    assert "results=0 errors=2 median_error_m=none" in ran.output


def test_a_missing_model_is_named(demo):
    """Before any server is started."""
    ran = demo("--model", "absent.onnx")
    assert ran.exit_code == 2
    assert "absent.onnx" in ran.output


def test_every_network_can_be_chosen():
    """The command lists them itself, because its help must work without the extra `local`."""
    assert set(NetworkName) == set(NETWORKS)
