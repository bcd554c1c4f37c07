"""`heimdall model` with real files and a real registry: output and exit codes."""

import base64
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import tomllib
from collections.abc import Callable, Iterator
from pathlib import Path
from uuid import uuid4

import numpy as np
import onnx
import pytest
from click.testing import Result
from onnx import helper
from packaging.requirements import Requirement
from typer.testing import CliRunner

from heimdall.inference.builtin import BUILTIN
from heimdall.inference.contract.document import METADATA_KEY, ModelContract
from heimdall.inference.model.files import file_digest
from heimdall_apps.cli.commands.ctl.options import shown_uri
from heimdall_apps.cli.main import app
from tests.support.checked_models import proven
from tests.support.checkout import ROOT
from tests.support.children import children_in_process  # noqa: F401
from tests.support.graphs import Shape, contract, metadata, tone, write
from tests.support.models import write_model
from worker.rollout.load.loading import LoadOptions, load_version
from worker.rollout.onnx_file import read_onnx
from worker.rollout.registry.client import Registry

DEMO = ROOT / "examples/models/torino.onnx"
SCENE = ROOT / "examples/scene.sigmf-meta"
Run = Callable[..., Result]


@pytest.fixture(scope="module")
def tracking_uri(registry_file: Path, tmp_path_factory: pytest.TempPathFactory) -> str:
    """Return the URI of a copy of the SQLite registry, since creating a new one takes seconds."""
    return f"sqlite:///{shutil.copy(registry_file, tmp_path_factory.mktemp('registry'))}"


@pytest.fixture(scope="module")
def nobody() -> Iterator[str]:
    """Host and port that refuse connections."""
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{unused.getsockname()[1]}"


@pytest.fixture
def name() -> str:
    """Return a model name that is unique to this test."""
    return f"heimdall-{uuid4().hex}"


@pytest.fixture
def run(tracking_uri: str, name: str, nobody: str) -> Run:
    """Return a function that runs `heimdall model` against the test registry, without a broker."""
    environment = {"HEIMDALL_MLFLOW_TRACKING_URI": tracking_uri, "HEIMDALL_MODEL_NAME": name, "COLUMNS": "200"}
    environment["HEIMDALL_AMQP_URL"] = f"amqp://{nobody}/"

    def heimdall(*arguments: object) -> Result:
        return CliRunner().invoke(app, ["model", *map(str, arguments)], env=environment)

    return heimdall


@pytest.fixture
def model(tmp_path: Path) -> Path:
    """Write a good model with its contract inside."""
    write(tmp_path, inside=proven())
    return tmp_path / "model.onnx"


@pytest.fixture
def bad(tmp_path: Path) -> Path:
    """Write a model with a singular covariance, with its contract inside."""
    folder = tmp_path / "bad"
    folder.mkdir()
    shape = Shape(uncertainty=(0.0, 0.0))
    write(folder, shape, inside=proven(shape))
    return folder / "model.onnx"


def test_check_command_passes_for_the_demo_model(run: Run) -> None:
    """`model check` passes for the demo model, and prints every check followed by an overall verdict."""
    ran = run("check", DEMO)
    assert (ran.exit_code, ran.stderr) == (0, ""), ran.output
    assert re.search(r"ok +batch +batching 32 items changes the positions by at most", ran.stdout)
    assert re.search(r"can serve: \d+ ok$", ran.stdout.strip())
    assert file_digest(DEMO)[:19] in ran.stdout


def test_check_exits_with_code_1_for_a_faulty_model(run: Run, bad: Path) -> None:
    """For a faulty model, the command shows which check failed and what to do about it, and exits with 1."""
    ran = run("check", bad)
    assert ran.exit_code == 1
    assert re.search(r"fail +answers +the model's covariance is not positive definite", ran.stdout)
    assert "→ check uncertainty/kind" in ran.stdout
    assert "cannot serve" in ran.stdout


def test_check_command_prints_a_json_report(run: Run, bad: Path, model: Path) -> None:
    """`--json` prints one JSON object and does not change the exit code."""
    failed, passed = run("check", bad, "--json"), run("check", model, "--json", "--max-batch", 2)
    assert (failed.exit_code, passed.exit_code) == (1, 0)
    assert json.loads(failed.stdout)["passed"] is False
    document = json.loads(passed.stdout)
    assert document["digest"] == file_digest(model)
    assert {check["status"] for check in document["checks"]} == {"ok"}


def test_contract_option_overrides_the_embedded_contract(run: Run, model: Path, tmp_path: Path) -> None:
    """The contract given with `--contract` is checked instead of the one in the model."""
    other = tmp_path / "contract.json"
    other.write_text(json.dumps(contract()))
    ran = run("check", model, "--contract", other)
    assert ran.exit_code == 1
    assert "contract.json is valid" in ran.stdout
    assert "there are no golden vectors" in ran.stdout


def test_registered_version_can_be_loaded_by_a_worker(run: Run, model: Path, tracking_uri: str, name: str) -> None:
    """Digest, metrics and alias are set, and a worker loads the version."""
    ran = run("register", model, "--alias", "production", "--metric", "accuracy_m=2536.5", "--metric", "loss=1e-3")
    assert ran.exit_code == 0, ran.output
    assert f"{name} version 1 is registered, {file_digest(model)}" in ran.stdout
    assert f"load it now, run `heimdall ctl reload --name {name}`" in ran.stdout
    registry = Registry(tracking_uri, name)
    record = registry.find(alias="production")
    assert (record.version, record.digest) == ("1", file_digest(model))
    assert record.metrics == {"accuracy_m": 2536.5, "loss": 1e-3}
    with registry.download(record) as directory:
        assert load_version(directory, record, LoadOptions(2)).label == "1"


def test_missing_registry_file_is_reported(run: Run, model: Path, name: str, tmp_path: Path) -> None:
    """`check` reports a missing registry file. Only `register` creates the file, and it tells the user."""
    file = tmp_path / "new" / "mlflow.db"
    there = ("--tracking-uri", f"sqlite:///{file}")
    ran = run("check", f"models:/{name}@production", *there)
    assert (ran.exit_code, file.parent.exists()) == (2, False)
    assert f"there is no registry: the file {file} does not exist" in ran.stderr
    reported = f"Created a new registry {file}, because none existed."
    assert reported in run("register", model, "--no-check", "--alias", "production", *there).stdout
    assert reported not in run("register", model, "--no-check", *there).stdout


def test_register_command_stores_the_given_contract_file(
    run: Run, model: Path, tmp_path: Path, tracking_uri: str, name: str
) -> None:
    """`model register` stores the given contract file next to the model, where `model check` later reads it."""
    beside = tmp_path / "c.json"
    beside.write_text(json.dumps(proven(card={"where": "beside"})))
    assert run("register", model, "--contract", beside, "--alias", "canary").exit_code == 0
    ran = run("check", f"models:/{name}@canary")
    assert ran.exit_code == 0, ran.output
    assert "contract.json is valid" in ran.stdout
    assert re.search(r"ok +digest +matches the registry", ran.stdout)


@pytest.mark.parametrize("alias", ["production", "canary", "shadow"])
def test_register_command_reports_the_alias_that_it_set(run: Run, model: Path, name: str, alias: str) -> None:
    """The output names the alias, and the version can then be checked through that alias."""
    ran = run("register", model, "--alias", alias, "--no-check")
    assert f"This version has the role {alias}" in ran.stdout
    assert run("check", f"models:/{name}@{alias}").exit_code == 0


def test_register_without_an_alias_leaves_aliases_unchanged(run: Run, model: Path, name: str) -> None:
    """No alias is set or changed; the version can be checked by its number."""
    assert run("register", model, "--alias", "production").exit_code == 0
    ran = run("register", model)
    assert ran.exit_code == 0
    assert "It has no alias, so workers do not use it yet" in ran.stdout
    assert run("check", f"models:/{name}/2").exit_code == 0
    assert "not found" in run("check", f"models:/{name}@unassigned").stderr


def test_suggested_promote_command_includes_a_non_default_model_name(run: Run, model: Path, name: str) -> None:
    """The suggested `promote` command includes `--name` if the model does not have the default name.

    Otherwise the command would promote a version of the default model.
    """
    assert f"`heimdall ctl promote 1 --name {name}`" in run("register", model, "--no-check").stdout
    assert "`heimdall ctl promote 2`" in run("register", model, "--no-check", "--name", "heimdall").stdout


@pytest.mark.parametrize(
    ("option", "value", "message"),
    [
        ("--name", "a b", "letters, digits and _ . -"),
        ("--tracking-uri", "127.0.0.1:5000", "it must be http://HOST"),
        ("--tracking-uri", "ftp://there", "it must be http://HOST"),
        ("--tracking-uri", "databricks", "has no aliases"),
        ("--tracking-uri", "databricks-uc", "Unity Catalog"),
    ],
)
def test_register_rejects_names_and_uris_that_workers_cannot_use(
    run: Run, model: Path, option: str, value: str, message: str
) -> None:
    """`model register` rejects model names and registry URIs that workers cannot use.

    MLflow itself would accept an invalid name, and would treat a host without `http://` as a folder.
    """
    ran = run("register", model, "--no-check", option, value)
    assert (ran.exit_code, message in ran.stderr) == (2, True)


def test_closed_output_pipe_prints_no_error() -> None:
    """A pipe closed by its reader, as `head` does, is not reported as invalid input."""
    reader, writer = os.pipe()
    os.close(reader)
    command = [sys.executable, "-m", "heimdall_apps.cli", "model", "init", DEMO]
    with os.fdopen(writer, "wb") as closed:
        ran = subprocess.run(command, stdout=closed, stderr=subprocess.PIPE, check=False)
    assert (ran.returncode, ran.stderr) == (1, b"")


def test_model_that_fails_its_checks_is_not_registered(run: Run, bad: Path, name: str) -> None:
    """A model that fails its checks is not registered unless `--no-check` is given. The report gives the reason."""
    ran = run("register", bad, "--alias", "production")
    assert ran.exit_code == 1
    assert "Nothing was registered." in ran.stdout
    assert run("check", f"models:/{name}@production").exit_code == 2
    assert run("register", bad, "--alias", "shadow", "--no-check").exit_code == 0
    assert run("check", f"models:/{name}@shadow").exit_code == 1


def test_check_detects_a_modified_model_file(run: Run, model: Path, tracking_uri: str, name: str) -> None:
    """`model check` detects a modified model file by comparing its digest with the digest in the registry."""
    run("register", model, "--alias", "production")
    source = Path(Registry(tracking_uri, name).find(alias="production").source.removeprefix("file://"))
    damaged = onnx.load(model)
    helper.set_model_props(damaged, {METADATA_KEY: json.dumps(proven(card={"x": 1}))})
    onnx.save(damaged, source / "model.onnx")
    ran = run("check", f"models:/{name}@production")
    assert ran.exit_code == 1
    assert re.search(r"fail +digest +the digest of model.onnx is sha256:", ran.stdout)


def test_check_leaves_no_temporary_files(run: Run, model: Path, name: str, tmp_path: Path, monkeypatch) -> None:
    """`model check` deletes the files that it downloads."""
    run("register", model, "--alias", "production", "--no-check")
    scratch = tmp_path / "scratch"
    scratch.mkdir()
    monkeypatch.setattr("tempfile.tempdir", str(scratch))
    assert run("check", f"models:/{name}@production").exit_code == 0
    assert list(scratch.iterdir()) == []


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("check none.onnx", "heimdall: none.onnx: no such file"),
        ("check .", "heimdall: .: not a file"),
        ("check MODEL --contract none.json", "heimdall: none.json: no such file"),
        ("check models:/x", "use models:/NAME@ALIAS, models:/NAME/VERSION"),
        ("init MODEL -o none/contract.json", "heimdall: none/contract.json: its folder does not exist"),
        ("golden MODEL none.sigmf-meta -o . --force", "heimdall: .: is a folder"),
        ("check models:/../etc@production", "use models:/NAME@ALIAS"),
        ("check models:/nobody@production", "the registry refuses"),
        ("check models:/nobody/7", "the registry refuses"),
        ("check models:/x/1 --tracking-uri http://NOBODY", "the registry does not answer"),
        ("register runs:/", "such as Production, or, for a logged model, runs:/RUN/PATH"),
        ("register runs:/abc/model", "runs:/abc/model: the registry refuses"),
        ("register models:/m-abc", "models:/m-abc: the registry refuses"),
        ("register none.onnx", "none.onnx: no such file"),
        ("register models:/x/1", "models:/x/1: the registry refuses: Model Version (name=x, version=1) not found"),
        ("register MODEL --metric accuracy", "--metric 'accuracy': it must be KEY=NUMBER"),
        ("register MODEL --metric accuracy=good", "it must be KEY=NUMBER"),
        ("register MODEL --metric accuracy=nan", "it must be KEY=NUMBER"),
        ("register MODEL --no-check --tracking-uri http://NOBODY", "the registry does not answer"),
        ("init none.onnx", "none.onnx: no such file"),
        ("init MODEL --like none.json", "none.json: no such file"),
        ("init MODEL --like MODEL", "not valid JSON"),
        ("init MODEL --like LIST", "not a contract"),
        ("init MODEL --set n_fft", "it must be PATH=VALUE"),
        ("init MODEL --set nfft=512", "--set nfft: no input has a field of this name"),
        ("init MODEL --set position/scale/0=2", "position/scale has no fields"),
        ("init MODEL --recording none.sigmf-meta", "none.sigmf-meta: no such file"),
        ("init runs:/abc/model", "runs:/abc/model: the registry refuses"),
        ("golden DEMO SCENE --expected WORDS", "each output must be a list of numbers"),
        ("golden none.onnx SCENE", "none.onnx: no such file"),
        ("golden MODEL none.sigmf-meta", "none.sigmf-meta: no such file"),
        ("golden DEMO SCENE --expected MODEL", "not valid JSON"),
        ("golden DEMO SCENE --expected SCENE", "must be a list of 1 objects"),
        ("golden DEMO SCENE --samples 10", "the model needs at least"),
        ("golden DEMO SCENE -o MODEL --force", "would overwrite a file that is no contract"),
        ("init MODEL -o MODEL", "would overwrite a file that is no contract"),
        ("solver LIST --force", "would overwrite a file that is no model"),
        ("solver MODEL", "already exists: give --force"),
        ("solver MODEL --force --bands 5", "it must be LOW,HIGH"),
        ("solver MODEL --force --bands 400,5", "bands"),
        ("solver MODEL --force --height-sigma-m 5", "height_sigma_m needs height_m"),
        ("migrate --tracking-uri http://NOBODY", "mlflow db upgrade"),
    ],
)
def test_invalid_input_prints_one_line_and_exits_with_code_2(
    run: Run, model: Path, nobody: str, line: str, message: str
) -> None:
    """Invalid input gives a one-line error message, and the command changes nothing."""
    files = {"LIST": model.with_name("list.json"), "WORDS": model.with_name("words.json")}
    files["LIST"].write_text("[]")
    files["WORDS"].write_text('[{"position": "north"}]')
    for word, path in (files | {"MODEL": model, "DEMO": DEMO, "SCENE": SCENE, "NOBODY": nobody}).items():
        line = line.replace(word, str(path))
    ran = run(*line.split())
    assert (ran.exit_code, ran.stdout) == (2, ""), ran.output
    assert message in ran.stderr
    assert len(ran.stderr.strip().splitlines()) == 1, ran.stderr


def test_draft_contract_passes_check_once_it_is_filled_in(run: Run, model: Path, tmp_path: Path) -> None:
    """`init` and `check` list the missing fields of a draft, which is valid once they are filled in."""
    bare = tmp_path / "bare.onnx"
    stripped = onnx.load(model)
    del stripped.metadata_props[:]
    onnx.save(stripped, bare)
    out = tmp_path / "contract.json"
    ran = run("init", bare, "-o", out)
    assert (ran.exit_code, ran.stdout) == (0, ""), ran.output
    assert "inputs/mel: which library computed the spectrogram? Use --preset librosa" in ran.stderr
    assert f"Then: heimdall model check {bare} --contract {out}" in ran.stderr
    checked = run("check", bare, "--contract", out)
    assert checked.exit_code == 1
    assert re.search(r"inputs/mel/n_fft is not filled in\s+→ FFT length in samples", checked.stdout)
    answered = json.loads(out.read_text()) | {
        key: value for key, value in proven().items() if key in ("inputs", "position", "golden", "card", "area")
    }
    answered["uncertainty"] |= {"kind": "sigma", "of": "axis"}
    answered["receivers"]["min_present"] = 1
    answered |= {"sample_rate": 48_000, "min_samples": 160, "level": "dbfs"}
    out.write_text(json.dumps(answered))
    ran = run("check", bare, "--contract", out)
    assert ran.exit_code == 0, ran.output


def test_init_prints_the_draft_contract_to_stdout(run: Run) -> None:
    """Standard output is pure JSON and can be redirected; messages go to standard error."""
    ran = run("init", DEMO)
    assert ran.exit_code == 0
    rare = {"frequency_range_hz", "max_batch", "measurement", "timing", "checks", "transmitter", "details"}
    assert set(json.loads(ran.stdout)) == set(ModelContract.model_fields) - rare
    assert "The model already contains a contract" in ran.stderr


def test_init_overwrites_a_contract_only_with_force(run: Run, model: Path, tmp_path: Path) -> None:
    """`model init` overwrites an existing contract file only if `--force` is given."""
    out = tmp_path / "contract.json"
    out.write_text('{"inputs": "mine"}')
    assert run("init", model, "-o", out).exit_code == 2
    assert out.read_text() == '{"inputs": "mine"}'
    assert run("init", model, "-o", out, "--force").exit_code == 0
    assert json.loads(out.read_text())["version"] == "1"


def test_init_rejects_a_file_that_is_not_onnx(run: Run, tmp_path: Path) -> None:
    """`init` exits with code 2 and says that the file is not an ONNX model."""
    (tmp_path / "x.onnx").write_text("no model")
    ran = run("init", tmp_path / "x.onnx")
    assert ran.exit_code == 2
    assert "not an ONNX model" in ran.stderr


def with_weights_beside(model: Path, directory: Path) -> Path:
    """Write a model with external data, as exporters do."""
    directory.mkdir()
    outside = directory / "outside.onnx"
    onnx.save_model(
        onnx.load(model), outside, save_as_external_data=True, location="outside.onnx.data", size_threshold=0
    )
    return outside


def test_register_stores_external_weights(run, model, tmp_path, tracking_uri, name):
    """`register` stores files that a worker can load, with the digest that `check` has shown."""
    outside = with_weights_beside(model, tmp_path / "outside")
    checked = json.loads(run("check", outside, "--json", "--max-batch", 2).stdout)
    ran = run("register", outside, "--alias", "production", "--max-batch", 2)
    assert (checked["passed"], checked["digest"] in ran.stdout) == (True, True), ran.output
    assert ran.exit_code == 0, ran.output
    registry = Registry(tracking_uri, name)
    record = registry.find(alias="production")
    with registry.download(record) as directory:
        assert load_version(directory, record, LoadOptions(2)).label == "1"


def test_commands_read_the_variables_of_mlflow(model, tracking_uri, name, nobody):
    """Heimdall's own take precedence. A registry that Heimdall cannot use does not hinder work on a file."""

    def heimdall(*words, **variables):
        env = dict.fromkeys(("HEIMDALL_MLFLOW_TRACKING_URI", "HEIMDALL_MODEL_NAME")) | {"COLUMNS": "400"}
        env |= {
            "MLFLOW_TRACKING_URI": tracking_uri,
            "MLFLOW_MODEL_NAME": name,
            "HEIMDALL_AMQP_URL": f"amqp://{nobody}/",
        }
        return CliRunner().invoke(app, ["model", *words], env=env | variables)

    ran = heimdall("register", str(model), "--no-check")
    assert f"the model {name} in the registry {tracking_uri}" in ran.stdout, ran.output
    heimdall("register", str(model), "--no-check", HEIMDALL_MODEL_NAME=f"{name}-own")
    assert not Registry(tracking_uri, f"{name}-own").is_empty()
    assert heimdall("init", str(model), MLFLOW_TRACKING_URI="databricks").exit_code == 0


@pytest.mark.parametrize(
    ("uri", "shown"),
    [
        ("postgresql://me:p/w@db:5432/mlflow?password=x", "postgresql://db:5432/mlflow"),
        ("postgresql://db/mlflow?password=a@b", "postgresql://"),
        ("https://me:pw@mlflow.test/base", "https://mlflow.test/base"),
        ("sqlite:////home/me@lab/mlflow.db", "sqlite:////home/me@lab/mlflow.db"),
    ],
)
def test_registry_is_named_without_its_password(uri, shown):
    """Commands that write print it."""
    assert shown_uri(uri) == shown


@pytest.mark.parametrize("location", ["weights.onnx", "a#b.bin"])
def test_register_refuses_weights_that_could_not_be_read_back(run, model, tmp_path, location):
    """No version is made that every worker would refuse."""
    graph, larger = tmp_path / "apart.onnx", onnx.load(model)
    larger.graph.initializer.append(onnx.numpy_helper.from_array(np.ones(100_000, np.float32), "too large to embed"))
    onnx.save_model(larger, graph, save_as_external_data=True, location=location, size_threshold=0)
    ran = run("register", graph, "--no-check")
    assert (ran.exit_code != 0, "export it again" in " ".join(ran.stderr.split())) == (True, True), ran.output


def test_version_registered_directly_in_mlflow_can_be_imported(
    run: Run, model: Path, tmp_path: Path, tracking_uri: str, name: str
) -> None:
    """`register` copies another model's version, which has external weights and no digest."""
    outside = with_weights_beside(model, tmp_path / "outside")
    (outside.parent / "MLmodel").write_text("flavors: {}\n")
    registry = Registry(tracking_uri, name)
    client = registry._client()
    client.create_registered_model(name)
    logged = client.create_run(client.create_experiment(name, artifact_location=(tmp_path / "artifacts").as_uri()))
    client.log_artifacts(logged.info.run_id, str(outside.parent), "model")
    client.log_metric(logged.info.run_id, "accuracy_m", 12.5)
    client.create_model_version(name, f"{logged.info.artifact_uri}/model", logged.info.run_id)
    assert run("check", f"models:/{name}/1", "--max-batch", 2).exit_code == 0
    client.set_model_version_tag(name, "1", "heimdall.digest", file_digest(outside))
    ran = run("check", f"models:/{name}/1", "--max-batch", 2)
    assert (ran.exit_code, "but the registry records" in ran.stdout) == (1, True)  # It omits the weights.
    client.delete_model_version_tag(name, "1", "heimdall.digest")
    copies = Registry(tracking_uri, f"{name}-b"), Registry(tracking_uri, f"{name}-c")
    for source, target in ((name, f"{name}-b"), (f"{name}-b", f"{name}-c")):  # The link to the run survives both.
        ran = run("register", f"models:/{source}/1", "--no-check", "--name", target)
        assert ran.exit_code == 0, ran.output
    record = copies[0].find(version="1")
    assert record.metrics == {"accuracy_m": 12.5}
    again = copies[1].find(version="1").tags
    assert (again["heimdall.training_run"], again["heimdall.source"]) == (logged.info.run_id, f"models:/{name}-b/1")
    with registry.download(record) as directory:
        assert load_version(directory, record, LoadOptions(2)).label == "1"


def test_missing_or_out_of_folder_weights_are_refused(run: Run, model: Path, tmp_path: Path) -> None:
    """A weights file that is missing, or outside the model's folder, gives a one-line error."""
    outside = with_weights_beside(model, tmp_path / "outside")
    (tmp_path / "outside/outside.onnx.data").unlink()
    ran = run("register", outside)
    assert (ran.exit_code, len(ran.stderr.strip().splitlines())) == (2, 1), ran.output
    assert "lacks the file 'outside.onnx.data'" in ran.stderr
    assert run("init", outside).exit_code == 0, "a draft needs the graph only"
    graph = onnx.load(with_weights_beside(model, tmp_path / "elsewhere"), load_external_data=False)
    for tensor in graph.graph.initializer:
        tensor.external_data[0].value = "../elsewhere/outside.onnx.data"
    outside.write_bytes(graph.SerializeToString())
    ran = run("check", outside, "--json")
    (finding,) = json.loads(ran.stdout)["checks"]
    assert (ran.exit_code, finding["check"], "outside its own folder" in finding["found"]) == (1, "file", True)


def test_golden_command_creates_vectors_from_recordings(run: Run, tmp_path: Path) -> None:
    """`model golden` creates golden vectors from recordings and writes them to a valid contract.

    The vectors also exercise the preprocessing, and more vectors can be added later.
    """
    first, both = tmp_path / "1.json", tmp_path / "2.json"
    ran = run("golden", DEMO, SCENE, "-o", first)
    assert ran.exit_code == 0, ran.output
    assert "scene.sigmf-meta: position [" in ran.stderr
    assert "cannot reveal a mismatch with training" in ran.stderr
    vector = json.loads(first.read_text())["golden"]
    assert (len(vector), set(vector[0]["expected"])) == (1, {"position", "cholesky"})
    ran = run("golden", DEMO, SCENE, "--contract", first, "--add", "-o", both)
    assert ran.exit_code == 0, ran.output
    golden = json.loads(both.read_text())["golden"]
    assert golden == 2 * vector
    ran = run("check", DEMO, "--contract", both, "--max-batch", 2)
    assert ran.exit_code == 0, ran.output
    assert re.search(r"golden\[1\]: the largest deviation is 0 % of the tolerance", ran.stdout)


@pytest.mark.parametrize("sigma", [-2.3, 0.01])
def test_golden_command_points_out_a_negative_sigma(run: Run, tmp_path: Path, sigma: float) -> None:
    """Such an output is usually a logarithm."""
    write(tmp_path, Shape(uncertainty=(sigma, sigma)), beside=contract())
    meta = tmp_path / "tone.sigmf-meta"
    meta.write_text(json.dumps(metadata()))
    meta.with_suffix(".sigmf-data").write_bytes(tone(0))
    ran = run("golden", tmp_path / "model.onnx", meta)
    assert (ran.exit_code, "probably a logarithm" in ran.stderr) == (0, sigma < 0), ran.output


def test_golden_command_compares_the_model_with_training_outputs(run: Run, tmp_path: Path) -> None:
    """The golden vector stores the outputs of the training code as its expected outputs.

    If the model gives different outputs, the command exits with 1.
    """
    made = json.loads(run("golden", DEMO, SCENE).stdout)["golden"][0]["expected"]
    right, wrong = tmp_path / "right.json", tmp_path / "wrong.json"
    right.write_text(json.dumps([{"position": made["position"]}]))
    wrong.write_text(json.dumps([made | {"position": [made["position"][0] + 0.1, made["position"][1]]}]))
    ran = run("golden", DEMO, SCENE, "--expected", right)
    assert ran.exit_code == 0, ran.output
    assert set(json.loads(ran.stdout)["golden"][0]["expected"]) == {"position"}
    assert "cannot reveal a mismatch with training" not in ran.stderr
    ran = run("golden", DEMO, SCENE, "--expected", wrong)
    assert ran.exit_code == 1
    assert re.search(r"the model's deviation is \d+ times the tolerance", ran.stderr)
    wrong.write_text(json.dumps([{"nothing": [1]}]))
    assert "are unknown; the contract's outputs are" in run("golden", DEMO, SCENE, "--expected", wrong).stderr


def test_golden_vector_is_cut_to_the_requested_length(run: Run, model: Path, tmp_path: Path) -> None:
    """A golden vector holds at most `--samples` samples from the recording's first window."""
    meta = json.loads(SCENE.read_text())
    parts = [(100, 900), (0, 700)]
    meta["global"]["heimdall:samples"] = [{"sample_start": start, "sample_count": n} for start, n in parts]
    (tmp_path / "part.sigmf-meta").write_text(json.dumps(meta))
    data = SCENE.with_suffix(".sigmf-data").read_bytes()
    (tmp_path / "part.sigmf-data").write_bytes(data)
    frame = 2 * meta["global"]["core:num_channels"]
    for options, count in [((), 900), (("--samples", 512), 512), (("--samples", 2000), 900)]:
        ran = run("golden", model, tmp_path / "part.sigmf-meta", *options)
        assert ran.exit_code == 0, ran.stderr
        vector = json.loads(ran.stdout)["golden"][0]
        assert base64.b64decode(vector["body"]) == data[100 * frame : (100 + count) * frame]
        assert not {"heimdall:samples", "core:sha512"} & set(vector["sigmf"]["global"])


def test_replacing_the_production_version_records_the_previous_version(
    run: Run, model: Path, tracking_uri: str, name: str
) -> None:
    """Replacing the production version records the old version, so that a rollback is possible.

    Since no workers are running, the new version only needs to pass local validation.
    """
    for _ in range(2):
        ran = run("register", model, "--alias", "production", "--max-batch", 2)
        assert ran.exit_code == 0, ran.output
    record = Registry(tracking_uri, name).find(alias="production")
    assert (record.version, record.tags["heimdall.previous"]) == ("2", "1")
    assert "production is version 2, was 1" in ran.stdout


def test_production_is_not_replaced_by_a_model_that_fails_validation(
    run: Run, model: Path, tracking_uri: str, name: str
) -> None:
    """Even with `--no-check`, a model that fails its golden vectors cannot replace the production version."""
    run("register", model, "--alias", "production", "--no-check")
    write(model.parent, Shape(position=(45.1, 7.6)), inside=proven())
    ran = run("register", model, "--alias", "production", "--no-check")
    assert (ran.exit_code, "golden[0]" in ran.stdout) == (1, True), ran.output
    assert Registry(tracking_uri, name).view().aliases == {"production": "1"}


def test_the_builtin_model_is_checked_and_registered(run: Run, tracking_uri: str, name: str) -> None:
    """The built-in model passes without a warning. Only the position check is skipped, as it needs an area."""
    ran = run("register", "builtin", "--alias", "production", "--max-batch", 2)
    assert re.search(r"can serve: \d+ ok, 1 not run\n", ran.stdout), ran.output
    assert Registry(tracking_uri, name).find(alias="production").digest == file_digest(BUILTIN)


def test_solver_command_writes_a_model_with_the_given_options(run: Run, tmp_path: Path) -> None:
    """The generated model has the solver options in its contract and passes `check`."""
    file = tmp_path / "new" / "dcf77.onnx"
    options = "--bands=5,400 --bands=-400,-5 --max-lag-ms 3 --max-offset-hz 2 --weighting phat --receivers 5"
    ran = run("solver", file, *options.split())
    assert ran.exit_code == 0, ran.output
    written = json.loads(read_onnx(file).metadata[METADATA_KEY])
    timing = {"bands": [[-400, -5], [5, 400]], "max_lag_s": 0.003, "max_offset_hz": 2, "weighting": "phat"}
    assert (written["timing"] | timing, written["receivers"]["set"]["max"]) == (written["timing"], 5)
    ran = run("check", file, "--max-batch", 2)
    assert ran.exit_code == 0, ran.output


def test_worker_extra_installs_the_dependencies_of_model_commands() -> None:
    """The `worker` extra includes onnx, which `init` and `check` import."""
    extras = tomllib.loads((DEMO.parents[2] / "pyproject.toml").read_text())["project"]["optional-dependencies"]

    def packages(extra: str) -> set[str]:
        needed = [Requirement(line) for line in extras[extra]]
        return {requirement.name for requirement in needed}.union(
            *(
                packages(e)
                for requirement in needed
                for e in requirement.extras & set(extras)
                if requirement.name == "heimdall-worker"
            )
        )

    assert packages("worker") >= {"onnx", "onnxruntime"}


@pytest.mark.parametrize(
    "source", ["runs:/{run}/model", "runs:/{run}/model/outside.onnx", "runs:/{run}/net", "models:/{logged}"]
)
def test_model_logged_to_an_mlflow_run_can_be_registered(run, model, tmp_path, tracking_uri, name, source):
    """Models logged by MLflow 2 or 3 are registered with their run's id and metrics."""
    outside = with_weights_beside(model, tmp_path / "outside")
    registry = Registry(tracking_uri, name)
    client = registry._client()
    experiment = client.create_experiment(name, artifact_location=(tmp_path / "artifacts").as_uri())
    run_id = client.create_run(experiment).info.run_id
    client.log_metric(run_id, "accuracy_m", 12.5)
    client.log_artifacts(run_id, str(outside.parent), "model")
    logged = client.create_logged_model(experiment, "net", source_run_id=run_id).model_id
    client.log_model_artifacts(logged, str(outside.parent))
    source = source.format(run=run_id, logged=logged)
    ran = run("register", source, "--no-check")
    assert ran.exit_code == 0, ran.output
    record = registry.find(version="1")
    assert (record.tags["heimdall.training_run"], record.tags["heimdall.source"]) == (run_id, source)
    assert record.metrics == {"accuracy_m": 12.5}
    with registry.download(record) as directory:
        assert load_version(directory, record, LoadOptions(2)).label == "1"


def test_all_commands_accept_a_logged_model_with_external_weights(run, model, tmp_path, tracking_uri, name):
    """Each command prints the same output for the logged model as for a self-contained file."""
    client = Registry(tracking_uri, name)._client()
    run_id = client.create_run(client.create_experiment(name, (tmp_path / "artifacts").as_uri())).info.run_id
    client.log_artifacts(run_id, str(with_weights_beside(model, tmp_path / "outside").parent), "model")
    recordings = tmp_path / "recordings"
    recordings.mkdir()
    for seed in range(2):
        parts = [{"sample_start": 512 * part, "sample_count": 512} for part in range(100)]
        (recordings / f"{seed}.sigmf-meta").write_text(json.dumps(metadata(3, **{"heimdall:samples": parts})))
        (recordings / f"{seed}.sigmf-data").write_bytes(tone(seed, n=51_200, channels=3))
    for command, *more in (["init"], ["golden", SCENE], ["familiar", recordings]):
        single, logged = (run(command, source, *more) for source in (model, f"runs:/{run_id}/model"))
        assert (logged.exit_code, logged.stdout) == (0, single.stdout), logged.output
    assert run("check", f"runs:/{run_id}/model", "--max-batch", 2).exit_code == 0


def test_model_registered_from_a_file_has_no_training_run_tag(
    run: Run, model: Path, tracking_uri: str, name: str
) -> None:
    """Neither a version registered from a file nor a copy of that version has a training-run tag."""
    run("register", model, "--no-check")
    run("register", f"models:/{name}/1", "--no-check", "--name", f"{name}-b")
    first, second = (Registry(tracking_uri, each).find(version="1").tags for each in (name, f"{name}-b"))
    assert (set(first), set(second)) == ({"heimdall.digest"}, {"heimdall.digest", "heimdall.source"})


def test_if_empty_option_skips_registration_when_a_version_exists(run, model, tracking_uri, name, nobody):
    """`--if-empty` skips registration if any model version exists, even a version without an alias.

    An unreachable registry is not treated as empty.
    """
    first = ["register", model, "--no-check", "--if-empty"]
    assert run(*first, "--tracking-uri", f"http://{nobody}").exit_code == 2
    assert "version 1 is registered" in run(*first).stdout
    ran = run(*first, "--alias", "production")
    assert (ran.exit_code, "nothing was registered" in ran.stdout) == (0, True)
    assert Registry(tracking_uri, name).view().aliases == {}


@pytest.mark.slow
@pytest.mark.parametrize("alias", ["production", "canary"])
def test_register_command_warns_if_the_new_version_has_stricter_input_requirements(
    run, tmp_path, tracking_uri, name, alias
):
    """`register` warns about stricter input requirements first, and then sets the alias anyway."""
    run("register", write_model(tmp_path / "first.onnx"), "--no-check", "--alias", "production")
    ran = run("register", write_model(tmp_path / "strict.onnx", min_samples=1024), "--no-check", "--alias", alias)
    assert ran.exit_code == 0, ran.output
    assert ran.stdout.index("version 2 rejects jobs with a length below 1024") < ran.stdout.index(f"the role {alias}")
    assert Registry(tracking_uri, name).view().aliases[alias] == "2"


def test_list_command_shows_registered_versions_without_a_broker(run, model, tracking_uri, name):
    """Without a broker, `model list` shows the registered versions and warns that live statistics are unavailable.

    Control characters in a version's failure reason are escaped.
    """
    assert run("list").exit_code == 2
    registry = Registry(tracking_uri, name)
    registry.register(model, alias="production", tags={"heimdall.training_run": "run-1"})
    registry.mark_failed(registry.register(model, alias="canary"), "[red]drifts\x1b[2J")
    listing = json.loads(run("list", "--json").stdout)
    rows = [[row[key] for key in ("version", "role", "training_run_id", "verdict")] for row in listing["versions"]]
    assert rows == [["2", None, None, "rolled back"], ["1", "production", "run-1", None]]
    assert [row["aliases"] for row in listing["versions"]] == [["canary"], ["production"]]
    assert listing["warnings"][0].startswith("no statistics are available")
    assert "rolled back: [red]drifts\\u001b[2J" in run("list").stdout


def test_evaluate_takes_the_addresses_and_contracts_of_the_model_commands(
    run: Run, model: Path, name: str, tracking_uri: str, nobody: str, tmp_path: Path
) -> None:
    """A file and its registered version give the same figures. `--contract` replaces the contract of either."""
    (tmp_path / "drives").mkdir()
    truth = {"core:sample_start": 0, "heimdall:truth": {"type": "Point", "coordinates": [7.6, 45.0]}}
    (tmp_path / "drives/a.sigmf-meta").write_text(json.dumps(metadata() | {"annotations": [truth]}))
    (tmp_path / "drives/a.sigmf-data").write_bytes(tone())
    wider = tmp_path / "wider.json"
    wider.write_text(json.dumps(contract(uncertainty={"output": "uncertainty", "kind": "sigma", "scale": 3})))
    assert run("register", model, "--no-check", "--alias", "production").exit_code == 0

    def evaluate(*arguments: object) -> Result:
        environment = {"HEIMDALL_MLFLOW_TRACKING_URI": tracking_uri, "HEIMDALL_AMQP_URL": f"amqp://{nobody}/"}
        line = ["evaluate", tmp_path / "drives", "--json", *arguments]
        return CliRunner().invoke(app, list(map(str, line)), env=environment)

    def variance(*arguments: object) -> float:
        (scene,) = json.loads(evaluate("--model", *arguments).stdout)["scenes"]
        assert scene["model"]["digest"] == file_digest(model)
        return scene["covariance_m2"][0][0]

    own = variance(model)
    for address in (model, f"models:/{name}/1", f"models:/{name}@production"):
        assert (variance(address), variance(address, "--contract", wider)) == pytest.approx((own, 9 * own))
    for arguments, words in (
        (("--model", f"models:/{name}/2"), f"models:/{name}/2: "),
        (("--model", f"models:/{name}/1", "--tracking-uri", "mlflow:5000"), "tracking URI is not valid: it must"),
        (("--model", model, "--contract", tmp_path / "none.json"), "none.json: No such file"),
        (("--model", "builtin", "--contract", wider), "the graph has no input"),
        (("--contract", wider), "--contract cannot be used without --model"),
    ):
        refused = evaluate(*arguments)
        assert (refused.exit_code, words in refused.stderr) == (2, True), refused.output
