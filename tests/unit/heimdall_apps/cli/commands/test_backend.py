"""Tests of what `--model` may name in `heimdall locate`, with a real registry."""

import json
import re
import shutil
import sqlite3
from contextlib import closing

import onnx
import pytest
from typer.testing import CliRunner

import heimdall
from heimdall_apps.cli.main import app
from tests.support.checkout import ROOT
from tests.support.models import SIGMA_DEG, contract, metadata, tone, write_model
from tests.support.training import Team, retrained
from worker.rollout.manifest import INHERIT_TAG

SCENE = ROOT / "examples/scene.sigmf-meta"
SLIGHTLY, FAR = 0.3 * SIGMA_DEG, 20 * SIGMA_DEG


def run(*arguments):
    """Run `heimdall locate`."""
    return CliRunner().invoke(app, ["locate", "--json", *map(str, arguments)], env={"COLUMNS": "1000"})


@pytest.fixture
def team(registry_file, tmp_path):
    """Return a team whose version 1 serves, and may pass on its contract."""
    team = Team(f"sqlite:///{shutil.copy(registry_file, tmp_path / 'team.db')}", tmp_path)
    team.registry.register(write_model(tmp_path / "first.onnx"), alias="production")
    team.client.set_registered_model_tag(team.name, INHERIT_TAG, True)
    return team


@pytest.fixture
def locate(team, tmp_path):
    """Return a function that locates one recording with the given model and options."""
    (tmp_path / "job.sigmf-meta").write_text(json.dumps(metadata()))
    (tmp_path / "job.sigmf-data").write_bytes(tone())
    return lambda *more: run(tmp_path / "job.sigmf-meta", "--tracking-uri", team.registry._uri, "--model", *more)


def latitude(ran):
    """Return the latitude of a command's only fix."""
    assert ran.exit_code == 0, ran.output
    return json.loads(ran.stdout)["position"]["latitude"]


def stored(team, folder):
    """Return everything that the registry holds: its tables, and the names of its files."""
    with closing(sqlite3.connect(team.registry._uri.removeprefix("sqlite:///"))) as database:
        return list(database.iterdump()), sorted(folder.rglob("*"))


@pytest.mark.slow
def test_plain_version_inherits_its_contract_and_the_registry_stays_unchanged(team, locate, tmp_path):
    """The fix is that of the new weights."""
    team.log(retrained(SLIGHTLY))
    before = stored(team, tmp_path)
    first, second = locate("models:/net@production"), locate("models:/net/2")
    assert latitude(second) - latitude(first) == pytest.approx(SLIGHTLY, abs=1e-5)
    assert "takes the contract of version 1" in second.stderr
    assert json.loads(second.stdout)["model"]["name"] == "models:/net/2"
    assert stored(team, tmp_path) == before


@pytest.mark.slow
def test_stage_names_its_newest_version_as_in_mlflow(team, locate, tmp_path):
    """Its case does not matter, and an alias does not stand in for it."""
    for number in (2, 3, 4):
        team.registry.register(write_model(tmp_path / "later.onnx", latitude=45 + number / 10), alias=None)
    for version in "23":
        team.stage(version, "Staging")
    first = latitude(locate("models:/net/1"))
    for stage, north_deg in (("staging", 0.3), ("latest", 0.4)):
        assert latitude(locate(f"models:/net/{stage}")) - first == pytest.approx(north_deg, abs=1e-5)
    for address, hint in (
        ("net/Production", "no version is in that stage. If you use aliases, write models:/net@production"),
        ("net/Prod", "a stage such as Production"),
        ("typo/Production", "name=typo not found"),
    ):
        refused = locate(f"models:/{address}")
        assert (refused.exit_code, hint in refused.stderr) == (2, True), refused.output


@pytest.mark.slow
def test_version_that_workers_would_refuse_runs_only_with_a_named_contract(team, locate, tmp_path):
    """The refusal names a contract of its own first, and then the way around the tests. Each of them works."""
    team.log(retrained(FAR))
    (tmp_path / "draft.json").write_text(json.dumps(contract()))
    refused = locate("models:/net/2")
    assert refused.exit_code == 2
    assert "sigmas apart" in refused.stderr
    assert re.search("a contract of its own.*--contract contract.json.*Only if.*--contract-from 1", refused.stderr)
    assert "give --contract FILE, or --contract-from" in refused.stderr
    wanted = latitude(locate(tmp_path / "first.onnx")) + FAR
    for named in (["--contract-from", 1], ["--contract", tmp_path / "draft.json"]):
        assert latitude(locate("models:/net/2", *named)) == pytest.approx(wanted, abs=1e-5)


def test_file_without_a_contract_takes_one_from_the_option(locate, tmp_path):
    """A version's number cannot stand in for it."""
    onnx.save(retrained(FAR), tmp_path / "bare.onnx")
    (tmp_path / "draft.json").write_text(json.dumps(contract()))
    moved = latitude(locate(tmp_path / "bare.onnx", "--contract", tmp_path / "draft.json"))
    assert moved - latitude(locate(tmp_path / "first.onnx")) == pytest.approx(FAR, abs=1e-5)
    (tmp_path / "first.json").write_text(onnx.load(tmp_path / "first.onnx").metadata_props[0].value)
    assert "may be another model's" in locate(tmp_path / "bare.onnx", "--contract", tmp_path / "first.json").stderr
    refused = locate(tmp_path / "bare.onnx", "--contract-from", 1)
    assert (refused.exit_code, "applies only to a registered version" in refused.stderr) == (2, True)


def test_builtin_names_the_default_model_in_the_command_and_in_python():
    """Python cannot reach MLflow, and says so."""
    wanted = heimdall.locate(SCENE).position.latitude
    assert latitude(run(SCENE, "--model", "builtin")) == wanted
    assert heimdall.locate(SCENE, "builtin").position.latitude == wanted
    with pytest.raises(heimdall.ModelRejected, match="only the commands load a model from MLflow"):
        heimdall.Locator("models:/net/2")
