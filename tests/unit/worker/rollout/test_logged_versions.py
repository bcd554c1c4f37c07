"""Tests of versions that MLflow alone has stored, with a real registry and the workers' own way of loading."""

import asyncio
import hashlib
import json
import re
import shlex
import shutil
from functools import partial
from types import SimpleNamespace

import onnx
import pytest
from mlflow.exceptions import MlflowException
from mlflow.protos.databricks_pb2 import PERMISSION_DENIED
from typer.testing import CliRunner

from heimdall.errors import ModelRejected
from heimdall.inference.contract.document import METADATA_KEY
from heimdall.inference.model.files import file_digest
from heimdall_apps.cli.commands.ctl.registry_changes import Rollouts
from heimdall_apps.cli.main import app
from tests.support.ballast import with_ballast
from tests.support.models import LATITUDE, SIGMA_DEG, contract, write_model
from tests.support.training import WEIGHTS, Team, retrained, with_further_output
from worker.rollout.completion.completer import Completer
from worker.rollout.load.loading import LoadOptions, load_version
from worker.rollout.load.model_cache import ModelCache
from worker.rollout.load.version_source import VersionSource
from worker.rollout.manifest import INHERIT_TAG, MANIFEST_TAG, Manifest
from worker.rollout.plan import LOADED_TAG, PREVIOUS_TAG, SERVED_TAG, WEIGHT_TAG, plan_rollout
from worker.rollout.registry.client import Registry
from worker.rollout.room import DiskTooSmall, Room
from worker.rollout.swap import Swapper
from worker.rollout.version_files import stored_digest, weights_place
from worker.rollout.versions import Models
from worker.runtime.errors import Unavailable
from worker.telemetry.metrics import Metrics

NO_BROKER = "amqp://guest:guest@127.0.0.1:1"
SLIGHTLY = 0.3 * SIGMA_DEG
FAR = 4 * SIGMA_DEG
"""2.8 combined sigmas: no contradiction by itself, but the chi-squared test gives p = 0.02."""


class Worker:
    """The part of a worker that follows the registry."""

    def __init__(self, team, state=None):
        self.registry = Registry(team.registry._uri, team.name, with_metrics=False)
        self.registry.last_view = lambda: None
        options, self.cache = LoadOptions(2), ModelCache(self.registry, state, team.name)
        completer = Completer(self.registry, self.cache.files, options.proof)
        source = VersionSource(self.registry, self.cache, partial(load_version, options=options), completer.complete)
        self.models = Models(lambda _: None)
        self.swapper = Swapper(source, self.models, Metrics(), lambda _: None)

    @property
    def serving(self):
        """The version in each role."""
        return {role: version.label for role, version in self.models.current.parts.items()}

    async def refusal(self):
        """Reload, and return why that fails."""
        with pytest.raises(ModelRejected) as refused:
            await self.swapper.sync()
        return refused.value.reason


@pytest.fixture
def team(registry_file, tmp_path):
    """Return a team whose version 1 has a contract of its own, and is in the stage Production."""
    team = Team(f"sqlite:///{shutil.copy(registry_file, tmp_path)}", tmp_path)
    team.stage(team.log(onnx.load(write_model(tmp_path / "first.onnx"))), "Production")
    team.client.set_registered_model_tag(team.name, INHERIT_TAG, True)
    return team


@pytest.fixture
async def worker(team):
    """Return a worker that serves the team's version 1."""
    worker = Worker(team)
    await worker.swapper.sync()
    return worker


def heimdall(team, command):
    """Run a command on the team's registry, without a broker."""
    env = {"HEIMDALL_MLFLOW_TRACKING_URI": team.registry._uri, "HEIMDALL_AMQP_URL": NO_BROKER}
    return CliRunner().invoke(app, shlex.split(command.removeprefix("heimdall ")), env=env)


async def test_inherited_contract_outlives_the_version_that_gave_it(team, worker, tmp_path):
    """A later worker serves the same digest and contract, whose golden vectors are the heir's own."""
    team.stage(team.log(retrained(SLIGHTLY)), "Production")
    assert await worker.swapper.sync() == "production 2"
    shutil.rmtree(team.files("1"))
    team.client.delete_model_version(team.name, "1")
    team.client.delete_registered_model_tag(team.name, INHERIT_TAG)
    later = Worker(team, tmp_path / "state")
    await later.swapper.sync()
    first, second = worker.models.current.primary, later.models.current.primary
    assert (second.label, second.digest, second.cache_scope) == ("2", first.digest, first.cache_scope)
    donated = json.loads(onnx.load(tmp_path / "first.onnx").metadata_props[0].value)["golden"][0]["expected"]
    moved_deg = second.model.contract.golden[0].expected["position"][0] - donated["position"][0]
    assert moved_deg == pytest.approx(SLIGHTLY, rel=0.01)
    assert team.aliases() == {}


async def test_first_worker_can_restart_from_its_state_alone(team, tmp_path):
    """The saved roll-out has the digest that the first validation made, and the cache has the weights."""
    await Worker(team, tmp_path / "state").swapper.sync()
    shutil.rmtree(team.files("1"))
    cache = Worker(team, tmp_path / "state").cache
    with cache.files(saved := cache.last_known().primary) as directory:
        assert load_version(directory, saved, LoadOptions(1)).digest == team.registry.find(version="1").digest


async def test_starting_worker_inherits_from_the_version_that_served_last(team, worker):
    """No running worker has seen the promotion."""
    team.stage(team.log(retrained(SLIGHTLY)), "Production")
    assert await Worker(team).swapper.sync() == "production 2"


@pytest.mark.parametrize(
    ("model", "reason"),
    [
        (retrained(FAR), r"chi-squared test: p = 0\.01"),
        (retrained(FAR, sigmas=[[1, 1]]), "ellipses are 1e.02 times as wide"),
        (retrained(sigmas=[[3 * SIGMA_DEG, SIGMA_DEG / 3]]), "ellipses have another shape"),
        (with_further_output(retrained()), "its outputs are .*mean"),
    ],
    ids=["moved", "vague", "stretched", "other outputs"],
)
async def test_version_that_differs_is_refused_until_its_command_is_run(team, worker, model, reason):
    """The old version serves on, nothing is recorded, and the named command serves the same number."""
    team.stage(team.log(model), "Production")
    refusal = await worker.refusal()
    assert re.search(reason, refusal)
    assert (worker.serving, worker.swapper.refusals) == ({"production": "1"}, {"2": refusal})
    assert team.registry.find(version="2").digest is None
    own, skipping = re.findall("`(heimdall model register .*?)`", refusal)
    assert "--contract contract.json" in own
    assert (ran := await run(team, skipping)).exit_code == 0, ran.output
    assert await worker.swapper.sync() == "production 2"
    assert (worker.swapper.refusals, team.aliases()) == ({}, {})


@pytest.mark.parametrize(("file", "reason"), [("net.onnx", "cannot load the model"), (WEIGHTS, "are cut short")])
async def test_file_that_is_cut_short_is_not_blamed_on_the_contract(team, worker, file, reason):
    """No command could serve it."""
    team.stage(team.log(retrained()), "Production")
    damaged = team.files("2") / file
    damaged.write_bytes(damaged.read_bytes()[:10])
    refusal = await worker.refusal()
    assert (reason in refusal, "heimdall model register" in refusal) == (True, False), refusal


async def test_canary_that_lacks_only_the_tag_serves_once_that_is_set(team, worker):
    """The tag's value counts, and the refusal leaves no failure mark."""
    team.client.set_registered_model_tag(team.name, INHERIT_TAG, "false")
    team.stage(version := team.log(retrained(SLIGHTLY)), "Staging")
    team.tag(version, WEIGHT_TAG, "20")
    command = re.search("`(heimdall .*)`", await worker.refusal())[1]
    assert command == "heimdall model register models:/net/2 --inherit-contract --name net"
    assert (ran := await run(team, command)).exit_code == 0, ran.output
    assert await worker.swapper.sync() == "production 1, canary 2 at 20 %"
    assert team.registry.allows_inheritance()


async def test_cure_for_a_first_version_keeps_stages_and_lets_later_ones_inherit(registry_file, tmp_path, monkeypatch):
    """An alias would override all later moves of stages."""
    team = Team(f"sqlite:///{shutil.copy(registry_file, tmp_path)}", tmp_path)
    team.stage(team.log(retrained()), "Production")
    command = re.findall("`(heimdall model register .*?)`", await (worker := Worker(team)).refusal())[-1]
    monkeypatch.chdir(tmp_path)
    (tmp_path / "contract.json").write_text(onnx.load(write_model(tmp_path / "first.onnx")).metadata_props[0].value)
    assert (ran := await run(team, command)).exit_code == 0, ran.output
    assert team.aliases() == {}
    await worker.swapper.sync()
    team.stage(team.log(retrained(SLIGHTLY)), "Production")
    assert await worker.swapper.sync() == "production 2"


async def test_version_without_golden_vectors_keeps_its_own_contract(team, worker):
    """Only the recordings come from the serving version."""
    model = retrained(SLIGHTLY)
    onnx.helper.set_model_props(model, {METADATA_KEY: json.dumps(contract(min_samples=1000))})
    team.stage(team.log(model), "Production")
    await worker.swapper.sync()
    served = worker.models.current.primary.model.contract
    assert (served.min_samples, len(served.golden)) == (1000, 1)


@pytest.mark.parametrize("changed", ["weights", "added contract", "stored contract"])
async def test_file_that_changes_after_the_first_validation_never_serves(team, worker, tmp_path, changed):
    """Each change is too small for the golden vectors to show."""
    if changed == "stored contract":
        team.stage(team.log(retrained(SLIGHTLY)), "Production")
        await worker.swapper.sync()
        (stored,) = team.folder.rglob("contract.json")
        stored.write_text(json.dumps(json.loads(stored.read_text()) | {"min_samples": 600}))
    elif changed == "added contract":
        own = json.loads(onnx.load(tmp_path / "first.onnx").metadata_props[0].value)
        (team.files("1") / "contract.json").write_text(json.dumps(own | {"min_samples": 600}))
    else:
        weights = team.files("1") / WEIGHTS
        weights.write_bytes(b"\1" + weights.read_bytes()[1:])
    assert re.search("but the registry records|has changed since its validation", await Worker(team).refusal())


@pytest.mark.parametrize("way", ["relative", "absolute", "link"])
async def test_weights_are_read_only_from_the_versions_own_folder(team, way):
    """The file outside holds the right weights, so only its place is wrong."""
    folder = team.files("1")
    outside = (folder / WEIGHTS).rename(folder.parent / WEIGHTS)
    if way == "link":
        (folder / WEIGHTS).symlink_to(outside)
    else:
        model = onnx.load(folder / "net.onnx", load_external_data=False)
        for entry in (entry for tensor in model.graph.initializer for entry in tensor.external_data):
            if entry.key == "location":
                entry.value = str(outside) if way == "absolute" else f"../{WEIGHTS}"
        (folder / "net.onnx").write_bytes(model.SerializeToString())
    assert "outside its own folder" in await Worker(team).refusal()


async def test_worker_adopts_the_manifest_that_another_recorded_first(team, worker, tmp_path):
    """An operator gives the version another contract while the worker validates it."""
    team.stage(team.log(retrained()), "Production")
    theirs = tmp_path / "theirs.json"
    own = json.loads(onnx.load(tmp_path / "first.onnx").metadata_props[0].value)
    theirs.write_text(json.dumps(own | {"min_samples": 600}))

    def too_late(*arguments):
        heimdall(team, f"model register models:/net/2 --name net --contract {theirs} --no-check")
        return team.registry.record_manifest(*arguments)

    worker.registry.record_manifest = too_late
    await worker.swapper.sync()
    assert worker.models.current.primary.model.contract.min_samples == 600


async def test_version_does_not_serve_if_its_validation_cannot_be_recorded(team):
    """Otherwise a later worker could serve other files under the same number."""
    worker = Worker(team)

    def forbidden(*_):
        raise Unavailable("permission denied")

    worker.registry.record_manifest = forbidden
    with pytest.raises(Unavailable, match="run `heimdall model register models:/net/1"):
        await worker.swapper.sync()
    assert worker.models.current is None


async def test_damaged_manifest_is_not_replaced(team, worker):
    """A new one would approve whatever the files hold now."""
    team.tag("1", MANIFEST_TAG, "{")
    assert "is damaged" in await Worker(team).refusal()


def test_manifest_of_the_first_format_is_read():
    """The tag is stored data."""
    stored = '{"digest":"sha256:a","contract_digest":"sha256:b","contract_uri":"s3://c","inherited_from":"1"}'
    assert Manifest.model_validate_json(stored).model_dump_json() == stored


async def test_complete_version_is_copied_only_for_another_contract(team, worker, tmp_path):
    """Repeating `register` changes nothing, and what workers have validated is never rewritten."""
    before = team.registry.find(version="1").content
    assert "version 1 is complete" in (await run(team, "model register models:/net/1 --name net --no-check")).output
    (tmp_path / "other.json").write_text(json.dumps(contract(min_samples=600)))
    ran = await run(team, f"model register models:/net/1 --name net --no-check --contract {tmp_path}/other.json")
    assert "version 2 is registered" in ran.output
    assert team.registry.find(version="1").content == before


def forbid_deleting(worker, monkeypatch):
    """Give a worker MLflow's permission EDIT, which deletes neither aliases nor tags."""

    def forbidden(*_):
        raise MlflowException("Permission denied", PERMISSION_DENIED)

    for method in ("delete_registered_model_alias", "delete_model_version_tag"):
        monkeypatch.setattr(worker.registry._client(), method, forbidden)


@pytest.mark.parametrize("permission", ["MANAGE", "EDIT"])
@pytest.mark.parametrize("role", ["canary", "shadow"])
async def test_promotion_in_mlflow_ends_the_trial_and_can_be_rolled_back(
    team, worker, tmp_path, monkeypatch, role, permission
):
    """The replaced version does not resume its old role, and a rollback returns to it."""
    if permission == "EDIT":
        forbid_deleting(worker, monkeypatch)
    second, third = (team.log(onnx.load(write_model(tmp_path / "next.onnx", latitude=LATITUDE + n))) for n in (1, 2))
    team.tag(second, WEIGHT_TAG, "10")
    team.point(role, second)
    await worker.swapper.sync()
    assert worker.serving == {"production": "1", role: "2"}
    for version in (second, third):
        team.point("production", version)
        await worker.swapper.sync()
    assert worker.serving == {"production": "3"}
    assert Rollouts(team.registry._uri, team.name).rollback_choice("3").version == "2"
    assert WEIGHT_TAG not in team.registry.find(version=second).tags


@pytest.mark.parametrize("way", ["a command", "the alias, after it has moved on"])
async def test_version_whose_trial_was_marked_as_ended_can_be_tried_again(team, worker, tmp_path, monkeypatch, way):
    """Until then, a reload says why its alias does not count."""
    forbid_deleting(worker, monkeypatch)
    second, third = (team.log(onnx.load(write_model(tmp_path / "next.onnx"))) for _ in range(2))
    for role, version in (("shadow", second), ("production", second), ("production", "1")):
        team.point(role, version)
        await worker.swapper.sync()
    assert "version 2 has the alias `shadow`, but does not serve as shadow, because its trial ended" in (
        await worker.swapper.sync()
    )
    if way == "a command":
        Rollouts(team.registry._uri, team.name).shadow(second)
    else:
        for role, version in (("shadow", third), ("production", third), ("shadow", second)):
            team.point(role, version)
            await worker.swapper.sync()
    await worker.swapper.sync()
    assert worker.serving["shadow"] == second


async def test_copy_does_not_keep_its_originals_history_under_edit(team, worker, monkeypatch):
    """A worker that may not delete the copied tags marks them as removed."""
    forbid_deleting(worker, monkeypatch)
    team.tag("1", SERVED_TAG, "9")
    copy = str(team.client.copy_model_version(f"models:/{team.name}/1", team.name).version)
    team.point("production", copy)
    await worker.swapper.sync()
    tags = team.registry.find(version=copy).tags
    assert (SERVED_TAG in tags, tags[LOADED_TAG], tags[PREVIOUS_TAG]) == (False, "2", "1")


@pytest.mark.parametrize(
    ("room", "error", "advice"),
    [
        (Room(validation_bytes=100_000), ModelRejected, "raise HEIMDALL_PROOF_MEMORY_BYTES"),
        (Room(free_bytes=100_000), Unavailable, "raise the memory limit"),
    ],
)
@pytest.mark.parametrize("is_split", [True, False])
def test_version_that_cannot_fit_is_refused_before_its_weights_are_downloaded(
    team, tmp_path, room, error, advice, is_split
):
    """Too little memory on this machine is no fault of the version."""
    model, folder = with_ballast(256)(retrained()), tmp_path / "download"
    if is_split:
        version = team.log(model)
    else:
        onnx.save(model, tmp_path / "whole.onnx")
        version = team.registry.register(tmp_path / "whole.onnx", alias=None)
    folder.mkdir()
    with pytest.raises(error, match=f"version 2 has 1 MiB.*{advice}"):
        team.registry.fetch(team.registry.find(version=version), folder, room=room)
    assert [file.name for file in folder.iterdir()] == (["model.onnx"] if is_split else [])


def test_version_that_exceeds_the_disk_is_refused_with_the_settings(team, tmp_path, monkeypatch):
    """The error is the machine's."""
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=10))
    with pytest.raises(DiskTooSmall, match="HEIMDALL_STATE_DIR or TMPDIR"):
        team.registry.fetch(team.registry.find(version="1"), tmp_path)


@pytest.mark.parametrize("location", ["contract.json", ".heimdall/proof.json", "embedded-contract.json"])
def test_weights_cannot_take_the_name_of_another_file_of_the_folder(tmp_path, location):
    """They would pose as the contract, or as the note of a validation."""
    with pytest.raises(ModelRejected, match="reserved name"):
        weights_place("it", location, tmp_path)


def test_digest_of_external_weights_is_that_of_their_files(team):
    """Registries hold digests that were made in this way, also where the graph is rewritten for ONNX Runtime."""
    files = (team.files("1") / name for name in ("net.onnx", WEIGHTS))
    expected = "sha256:" + hashlib.sha256("\n".join(map(file_digest, files)).encode()).hexdigest()
    with team.registry.download(team.registry.find(version="1")) as directory:
        assert stored_digest(directory) == expected
        assert file_digest(directory / "model.onnx") != file_digest(team.files("1") / "net.onnx")


def log_apart(team, tmp_path, model):
    """Log a model as MLflow 3 does, apart from its run. Return the run's id and the version."""
    run = team.client.create_run(team._experiment).info
    logged = team.client.create_logged_model(run.experiment_id, "model", source_run_id=run.run_id)
    onnx.save(model, tmp_path / "model.onnx")
    team.client.log_model_artifact(logged.model_id, tmp_path / "model.onnx")
    version = team.client.create_model_version(team.name, logged.artifact_location, run.run_id).version
    return run.run_id, str(version)


async def test_contract_that_was_logged_into_the_run_is_used(team, worker, tmp_path):
    """A worker finds it, and `runs:/RUN/model` names the model with it."""
    run_id, version = log_apart(team, tmp_path, retrained())
    own = json.loads(onnx.load(tmp_path / "first.onnx").metadata_props[0].value)
    team.client.log_dict(run_id, own | {"min_samples": 600}, "model/contract.json")
    team.point("production", version)
    await worker.swapper.sync()
    assert worker.models.current.primary.model.contract.min_samples == 600
    assert (ran := await run(team, f"model check runs:/{run_id}/model --max-batch 2")).exit_code == 0, ran.output


async def test_validated_version_keeps_its_embedded_contract_if_its_run_has_another(team, worker, tmp_path):
    """Earlier releases did not look into the run."""
    run_id, version = log_apart(team, tmp_path, onnx.load(tmp_path / "first.onnx"))
    team.stage(version, "Production")
    await worker.swapper.sync()
    team.client.log_dict(run_id, contract(min_samples=600), "model/contract.json")
    later = Worker(team)
    assert await later.swapper.sync() == "production 2"
    assert later.models.current.primary.cache_scope == worker.models.current.primary.cache_scope


async def run(team, command):
    """Run a command in a thread, because it starts an event loop of its own."""
    return await asyncio.to_thread(heimdall, team, command)


@pytest.mark.parametrize("folder", ["", "extra_files"])
def test_contract_that_was_logged_with_a_version_is_found(team, tmp_path, folder):
    """It may lie beside a source that names the graph itself, or where `extra_files` puts it."""
    (tmp_path / "logged" / folder).mkdir(parents=True)
    (tmp_path / "logged" / folder / "contract.json").write_text(json.dumps(contract(max_batch=3)))
    graph = shutil.copy(tmp_path / "first.onnx", tmp_path / "logged/model.onnx")
    version = team.client.create_model_version(team.name, (graph.parent if folder else graph).as_uri()).version
    team.client.set_registered_model_alias(team.name, "production", version)
    with team.registry.download(plan_rollout(team.registry.view()).primary) as directory:
        assert json.loads((directory / "contract.json").read_text())["max_batch"] == 3
