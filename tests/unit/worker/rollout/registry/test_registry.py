import math
import resource
import shutil
import socket
import threading
import warnings
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from uuid import uuid4

import pytest
from mlflow.exceptions import MlflowException, RestException
from mlflow.protos.databricks_pb2 import PERMISSION_DENIED, REQUEST_LIMIT_EXCEEDED

from heimdall.errors import CaptureError, ModelRejected
from heimdall.inference.model.files import file_digest
from tests.support.graphs import contract, write
from worker.rollout.plan import plan_rollout
from worker.rollout.registry.client import Registry
from worker.rollout.registry.mlflow_library import translated
from worker.runtime.errors import Unavailable


@pytest.fixture(scope="module")
def registry_home(registry_file, tmp_path_factory):
    """Return a folder with a copy of the SQLite registry, since creating a new one takes seconds."""
    return Path(shutil.copy(registry_file, tmp_path_factory.mktemp("registry"))).parent


@pytest.fixture
def uri(registry_home, monkeypatch):
    """Return the registry's URI, and change to its folder so that artifacts are stored there."""
    monkeypatch.chdir(registry_home)
    return f"sqlite:///{registry_home}/mlflow.db"


@pytest.fixture
def registry(uri):
    """Create a registered model for one test."""
    return Registry(uri, f"heimdall-{uuid4().hex}")


@pytest.fixture
def model(tmp_path):
    """Write a model file and its contract."""
    write(tmp_path, beside=contract())
    return tmp_path / "model.onnx"


def move_to_stage(registry, version, stage):
    """Set a stage, the deprecated alternative to aliases."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", FutureWarning)
        registry._client().transition_model_version_stage(registry._name, version, stage)


def production(registry):
    """Return the record of the version that should serve as production."""
    return plan_rollout(registry.view()).primary


def without_alias(registry, model, **options):
    """Register a version without an alias."""
    version = registry.register(model, alias="other", **options)
    registry._client().delete_registered_model_alias(registry._name, "other")
    return version


def test_production_alias_selects_the_served_version(registry, model):
    """The newest version is not in production unless the alias names it."""
    first = registry.register(model, alias="production", metrics={"accuracy": 120.5})
    without_alias(registry, model)
    record = production(registry)
    assert (record.version, record.alias, record.name) == (first, "production", registry._name)
    assert record.digest == file_digest(model)
    assert record.metrics == {"accuracy": 120.5}
    assert record.run_id
    assert record.created_ms > 1_600_000_000_000


def test_registering_promotes_only_on_request(registry, model):
    """A forgotten alias must not put a version into production."""
    with pytest.raises(TypeError, match="alias"):
        registry.register(model)
    registry.register(model, alias=None)
    assert registry.view().aliases == {}


def test_moving_the_alias_changes_the_production_version(registry, model):
    """Promotion and rollback both move the alias."""
    first, second = registry.register(model, alias="production"), registry.register(model, alias="production")
    assert production(registry).version == second
    registry._client().set_registered_model_alias(registry._name, "production", first)
    assert production(registry).version == first


def test_download_contains_only_the_model_and_its_contract(registry, model):
    """The files are downloaded to a private directory, which is deleted afterwards."""
    registry.register(model, alias="production", contract=model.parent / "contract.json")
    with registry.download(production(registry)) as directory:
        assert sorted(path.name for path in directory.iterdir()) == ["contract.json", "model.onnx"]
        assert file_digest(directory / "model.onnx") == file_digest(model)
        assert directory.stat().st_mode & 0o777 == 0o700
    assert not directory.exists()


def test_version_without_a_contract_file_can_be_downloaded(registry, model):
    """A version without contract.json is downloaded without one."""
    registry.register(model, alias="production")
    with registry.download(production(registry)) as directory:
        assert [path.name for path in directory.iterdir()] == ["model.onnx"]


def test_the_directory_is_removed_when_loading_fails(registry, model):
    """A rejected version leaves no files."""
    registry.register(model, alias="production")
    kept = []

    def reject():
        with registry.download(production(registry)) as directory:
            kept.append(directory)
            raise ModelRejected("golden")

    with pytest.raises(ModelRejected):
        reject()
    assert not kept[0].exists()


def test_production_stage_is_used_if_there_is_no_alias(registry, model):
    """If no version has the production alias, the highest version in MLflow's Production stage is served."""
    versions = [without_alias(registry, model) for _ in range(3)]
    for version in versions[:2]:
        move_to_stage(registry, version, "Production")
    move_to_stage(registry, versions[2], "Staging")
    record = production(registry)
    assert (record.version, record.alias) == (versions[1], "production")
    registry._client().set_registered_model_alias(registry._name, "production", versions[2])
    assert (production(registry).version, production(registry).alias) == (versions[2], "production")


def test_model_without_a_production_version_is_rejected(registry, model):
    """Registering a version does not promote it, and the error says how to do so."""
    without_alias(registry, model)
    with pytest.raises(ModelRejected, match="set it with `heimdall ctl promote VERSION`"):
        production(registry)


def test_an_unknown_version_points_to_the_list(registry, model):
    """The error says how to find the versions that exist."""
    registry.register(model, alias="production")
    with pytest.raises(ModelRejected, match=r"version=7.* `heimdall model list` shows the versions"):
        registry.find(version="7")


def test_a_server_that_lacks_a_version_points_to_the_list():
    """A server's error begins with its code, unlike a database's."""
    error = RestException({"error_code": "RESOURCE_DOES_NOT_EXIST", "message": "Model Version (name=m, version=7) x"})
    assert "`heimdall model list` shows the versions" in str(translated(error, "", "http://127.0.0.1:1"))


def test_advice_on_a_server_shows_no_part_of_a_password_that_is_not_encoded():
    """A `/` ends the URL's authority early, so that the first half of the password passes for a port."""
    advice = str(translated(MlflowException("API request to it failed"), "", "http://me:123/456@127.0.0.1:1"))
    assert "percent-encoded" in advice
    assert "123" not in advice


def test_an_unknown_model_is_rejected(registry, uri, model):
    """A model name that does not exist in a reachable registry is rejected."""
    registry.register(model, alias="production")
    with pytest.raises(ModelRejected, match="the registry refuses"):
        production(Registry(uri, "nobody"))


def test_a_deleted_version_is_rejected(registry, model):
    """Deleting the production version leaves nothing to serve."""
    version = registry.register(model, alias="production")
    registry._client().delete_model_version(registry._name, version)
    with pytest.raises(ModelRejected):
        production(registry)


@pytest.mark.parametrize("extra", ["second.onnx", None])
def test_version_must_contain_exactly_one_onnx_file(registry, model, extra):
    """A model version is rejected if it contains several ONNX files or none."""
    registry.register(model, alias="production")
    record = production(registry)
    artifacts = Path(record.source.removeprefix("file://"))
    if extra is None:
        (artifacts / "model.onnx").rename(artifacts / "model.bin")
    else:
        (artifacts / extra).write_bytes(b"x")
    found = 0 if extra is None else 2
    with pytest.raises(ModelRejected, match=rf"contains {found} \.onnx files"), registry.download(record):
        pass


def test_version_source_may_point_directly_to_the_onnx_file(registry, model):
    """A version created from a single logged artifact has the file itself as its source."""
    registry.register(model, alias="production")
    record = production(registry)
    with registry.download(replace(record, source=f"{record.source}/model.onnx")) as directory:
        assert file_digest(directory / "model.onnx") == record.digest


def test_download_fails_cleanly_if_the_artifacts_were_deleted(registry, model):
    """Missing files raise `ModelRejected` or `Unavailable` instead of an MLflow exception."""
    registry.register(model, alias="production")
    record = production(registry)
    artifacts = Path(record.source.removeprefix("file://"))
    for path in artifacts.iterdir():
        path.unlink()
    artifacts.rmdir()
    with pytest.raises((ModelRejected, Unavailable)), registry.download(record):
        pass


def test_local_write_error_is_reported_as_such(registry, model):
    """If the local disk is full, the error does not blame the registry."""
    registry.register(model, alias="production")
    record = production(registry)
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (10, before[1]))
    try:
        with pytest.raises(Unavailable, match=r"the files of version 1 are not available: .*File too large"):
            registry.download(record).__enter__()
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)


def test_version_whose_files_are_gone_says_so(registry, model):
    """That is what `mlflow gc` leaves of a version whose run was deleted."""
    registry.register(model, alias="production")
    record = production(registry)
    shutil.rmtree(record.source.removeprefix("file://"))
    with pytest.raises(ModelRejected, match=r"has no files.*mlflow gc"), registry.download(record):
        pass


def test_version_registered_directly_with_mlflow_has_no_digest(registry, model):
    """A version registered with MLflow's own tools has no digest tag, until its first validation."""
    version = registry.register(model, alias="production")
    registry._client().delete_model_version_tag(registry._name, version, "heimdall.digest")
    assert production(registry).digest is None


def test_nan_metric_is_dropped_from_the_version_record(registry, model):
    """A metric whose value is NaN is omitted from the record of a model version.

    JSON has no NaN, so it could be neither shown nor kept in the state directory.
    """
    registry.register(model, alias="production", metrics={"accuracy": 120.5, "loss": math.nan})
    record = production(registry)
    assert record.metrics == {"accuracy": 120.5}


def test_version_without_a_training_run_has_no_metrics(registry, model):
    """Files can be registered without a training run."""
    registry.register(model, alias="production")
    source = production(registry).source
    made = registry._client().create_model_version(registry._name, source)
    registry._client().set_registered_model_alias(registry._name, "production", made.version)
    record = production(registry)
    assert (record.run_id, record.metrics) == (None, {})


def test_version_whose_training_run_was_deleted_loses_only_its_metrics(registry, model):
    """A version remains usable after `mlflow gc` has deleted its run."""
    registry.register(model, alias="production")
    client = registry._client()
    run_id = client.get_model_version(registry._name, registry.register(model, alias="shadow")).run_id
    client.delete_run(run_id)
    client._tracking_client.store._hard_delete_run(run_id)
    view = registry.view()
    assert {record.version: record.run_id == run_id for record in view.records.values()} == {"1": False, "2": True}
    assert view.records["2"].metrics == {}


def test_version_has_no_metrics_if_access_to_its_training_run_is_denied(registry, model, monkeypatch, caplog):
    """A model version is read without metrics if access to its training run is denied.

    Other errors cost only the metrics too, but give a warning.
    """
    registry.register(model, alias="production", metrics={"accuracy": 120.5})
    error = MlflowException("Permission denied", PERMISSION_DENIED)

    def refuse(_):
        raise error

    monkeypatch.setattr(registry._client(), "get_run", refuse)
    assert production(registry).metrics == {}
    error = MlflowException("Too many requests", REQUEST_LIMIT_EXCEEDED)
    assert "are left out" not in caplog.text
    assert production(registry).metrics == {}
    assert "the metrics of version 1 are left out" in caplog.text
    with pytest.raises(Unavailable, match="Too many requests"):
        registry.metrics_of_version("1")


def test_unreachable_server_fails_quickly():
    """The error comes after a few attempts, not after minutes. It names the address, but not the password."""
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        port = unused.getsockname()[1]
    with pytest.raises(Unavailable, match=rf"^the registry does not answer.*runs at 127.0.0.1:{port}, or") as raised:
        Registry(f"http://me:s3cret@127.0.0.1:{port}", "m").view()
    assert "s3cret" not in str(raised.value)


def test_a_database_that_cannot_be_read_is_unavailable(tmp_path):
    """A damaged registry file counts as an unavailable registry, and does not end the worker."""
    (tmp_path / "mlflow.db").write_bytes(b"no database " * 100)
    with pytest.raises(Unavailable):
        Registry(f"sqlite:///{tmp_path}/mlflow.db", "m").view()


@pytest.mark.parametrize("uri", ["sqlite:///wrong/place.db", "sqlite:///wrong.db?timeout=5", "sqlite+pysqlite:///w.db"])
def test_only_a_registration_creates_a_registry(uri, tmp_path, monkeypatch):
    """A missing registry database is created only when a model is registered.

    Reading from a mistyped path reports the full path, and creates neither the file nor its folder.
    """
    monkeypatch.chdir(tmp_path)
    registry = Registry(uri, "m")
    registry.prepare()
    for ask in (registry.view, lambda: registry.find(version="1"), lambda: registry.mark_failed("1", "drifts")):
        with pytest.raises(Unavailable, match=f"no registry: the file {tmp_path}/w.*db does not exist"):
            ask()
    assert not list(tmp_path.iterdir())


def test_unsupported_registry_uri_is_rejected():
    """A URL scheme that MLflow does not support is a wrong setting."""
    with pytest.raises(CaptureError, match="the tracking URI is not valid: it must be http://HOST"):
        Registry("ftp://registry", "m")


def test_view_contains_production_canary_and_shadow(registry, model):
    """One view has the versions and tags for all three roles, and ignores other aliases."""
    versions = {alias: registry.register(model, alias=alias) for alias in ("production", "canary", "shadow", "old")}
    registry._client().set_model_version_tag(registry._name, versions["canary"], "heimdall.canary_weight", "12.5")
    view = registry.view()
    assert view.aliases == {alias: versions[alias] for alias in ("production", "canary", "shadow")}
    assert {record.version: record.alias for record in view.records.values()} == {
        versions["production"]: "production",
        versions["canary"]: "canary",
        versions["shadow"]: "shadow",
    }
    assert view.paused is None
    plan = plan_rollout(view)
    assert [record.version for record in plan.versions] == [versions[a] for a in ("production", "canary", "shadow")]
    assert plan.canary_weight == 12.5


def test_version_with_production_and_canary_aliases_is_production(registry, model):
    """A version that has both the production and the canary alias is served as the production version.

    The canary's alias may still exist after its promotion.
    """
    version = registry.register(model, alias="production")
    registry._client().set_registered_model_alias(registry._name, "canary", version)
    record = registry.view().records[version]
    assert record.alias == "production"
    assert plan_rollout(registry.view()).canary is None


def test_marking_a_version_as_failed_is_idempotent(registry, model):
    """Marking a version again changes nothing, and a long reason is cut."""
    version = registry.register(model, alias="production")
    registry.mark_failed(version, "r" * 1000)
    marked = registry.view()
    assert marked.records[version].tags["heimdall.failed"] == "r" * 300
    registry.mark_failed(version, "r" * 1000)
    assert registry.view() == marked


def test_marking_a_missing_version_as_failed_is_rejected(registry, model):
    """A missing version cannot be marked."""
    registry.register(model, alias="production")
    with pytest.raises(ModelRejected, match="the registry refuses"):
        registry.mark_failed("99", "no")


def test_previous_version_replaces_a_failed_production_version(registry, model):
    """The previous version is always read from the registry, so that it is available for a rollback.

    A worker may detect that the production version has failed before the registry marks it as failed.
    """
    first, second = registry.register(model, alias="production"), registry.register(model, alias="production")
    registry._client().set_model_version_tag(registry._name, second, "heimdall.previous", first)
    assert set(registry.view().records) == {first, second}
    assert production(registry).version == second
    registry.mark_failed(second, "NaN")
    assert set(registry.view().records) == {first, second}
    assert (production(registry).version, production(registry).alias) == (first, "production")


def test_failed_production_version_cannot_be_replaced_by_a_deleted_predecessor(registry, model):
    """If `heimdall.previous` names a missing version, nothing can replace a failed production version."""
    version = registry.register(model, alias="production")
    registry._client().set_model_version_tag(registry._name, version, "heimdall.previous", "99")
    assert production(registry).version == version
    registry.mark_failed(version, "NaN")
    with pytest.raises(ModelRejected, match="no earlier version can replace it"):
        production(registry)


def test_fleet_pause_is_read_from_a_model_tag(registry, model):
    """The `heimdall.paused` tag holds the user and reason, and removing it ends the pause."""
    registry.register(model, alias="production")
    registry._client().set_registered_model_tag(registry._name, "heimdall.paused", "alice: storm")
    assert registry.view().paused == "alice: storm"
    registry._client().delete_registered_model_tag(registry._name, "heimdall.paused")
    assert registry.view().paused is None


def serve_from(registry, source):
    """Create a model version with the given source, and return its record."""
    return registry.find(version=str(registry._client().create_model_version(registry._name, source).version))


@pytest.mark.parametrize("kind", ["run", "file of a run", "logged model", "logged model of a run", "version"])
def test_model_can_be_downloaded_from_mlflow_run_and_model_uris(registry, model, tmp_path, monkeypatch, kind):
    """Sources written by `mlflow.register_model` are resolved without creating a local `mlflow.db`."""
    registry.register(model, alias="production")
    client, first = registry._client(), production(registry)
    client.log_artifact(first.run_id, str(model), "model")
    experiment = client.get_run(first.run_id).info.experiment_id
    logged = client.create_logged_model(experiment, "net", source_run_id=first.run_id)
    client.log_model_artifact(logged.model_id, str(model))
    source = {
        "run": f"runs:/{first.run_id}/model",
        "file of a run": f"runs:/{first.run_id}/model/model.onnx",
        "logged model": f"models:/{logged.model_id}",
        "logged model of a run": f"runs:/{first.run_id}/net",
        "version": f"models:/{registry._name}/1",
    }[kind]
    (tmp_path / "here").mkdir()
    monkeypatch.chdir(tmp_path / "here")
    with registry.download(replace(first, source=source)) as directory:
        assert file_digest(directory / "model.onnx") == first.digest
    assert not list(Path().iterdir())


@contextmanager
def web_server():
    """Run an HTTP server that always returns 404, and yield its address and the requested paths."""
    asked = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            asked.append(self.path)
            self.send_error(404)

        do_PUT = do_GET  # noqa: N815

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield f"127.0.0.1:{server.server_port}", asked
        server.shutdown()


def test_registry_token_is_not_sent_to_another_server(registry, model, monkeypatch):
    """MLflow would send the token to any host in an `mlflow-artifacts://` source, so other hosts are rejected."""
    monkeypatch.setenv("MLFLOW_TRACKING_TOKEN", "secret")
    registry.register(model, alias="production")
    with web_server() as (ours, _), web_server() as (other, asked):
        record = replace(production(registry), source=f"mlflow-artifacts://{other}/1/model")
        with pytest.raises(ModelRejected) as refused, Registry(f"http://{ours}", "m").download(record):
            pass
    assert (asked, "only the registry itself" in refused.value.reason) == ([], True)


def test_artifacts_on_a_foreign_host_are_neither_written_nor_read(registry, model):
    """Artifacts on another host are neither written nor read.

    The host is not trusted, because anyone with write access to the registry can set an experiment's artifact location.
    """
    with web_server() as (other, asked):
        experiment = registry._client().create_experiment(registry._name, artifact_location=f"http://{other}/files")
        with pytest.raises(ModelRejected, match="only the registry itself"):
            registry.register(model, alias="production")
        record = serve_from(registry, f"runs:/{registry._client().create_run(experiment).info.run_id}/model")
        with pytest.raises(ModelRejected, match="only the registry itself"), registry.download(record):
            pass
    assert asked == []


def test_every_page_of_versions_is_read(registry, model, monkeypatch):
    """The registry client follows pagination when it lists model versions."""
    for _ in range(3):
        registry.register(model, alias=None)
    move_to_stage(registry, "3", "Production")
    search = partial(registry._client().search_model_versions, max_results=1, order_by=["version_number ASC"])
    monkeypatch.setattr(registry._client(), "search_model_versions", search)
    assert production(registry).version == "3"


def test_file_store_registry_is_created_by_registering_a_model(model, tmp_path):
    """Reading a folder-based registry does not create it, but registering a model does."""
    registry = Registry((tmp_path / "mlruns").as_uri(), "m")
    with pytest.raises(Unavailable, match="there is no registry"):
        registry.view()
    assert not (tmp_path / "mlruns").exists()
    registry.register(model, alias="production")
    with registry.download(production(registry)) as directory:
        assert file_digest(directory / "model.onnx") == file_digest(model)


def test_failed_artifact_upload_registers_no_version(registry, model):
    """If uploading the model files fails, no version is registered.

    The error gives the reason, and the MLflow run is closed as failed.
    """
    experiment = registry._client().create_experiment(registry._name, artifact_location=model.as_uri())
    with pytest.raises(Unavailable, match="the model's files cannot be stored"):
        registry.register(model, alias="production")
    assert [run.info.status for run in registry._client().search_runs([experiment])] == ["FAILED"]
    assert registry._versions() == []


@pytest.mark.parametrize("form", ["models:/{model}", "runs:/{run}/best", "runs:/{run}/best/model.onnx"])
def test_a_checkpoint_has_its_own_files_and_metrics(registry, model, form):
    """A checkpoint logged to MLflow is read with its own files and metrics.

    It also gets the general metrics of its training run, but not the metrics of a later checkpoint.
    """
    client = registry._client()
    experiment = client.create_experiment(uuid4().hex)
    run = client.create_run(experiment).info.run_id
    best, last = (client.create_logged_model(experiment, name, source_run_id=run).model_id for name in ("best", "last"))
    client.log_model_artifact(best, str(model))
    client.log_metric(run, "training_samples", 7)
    client.log_metric(run, "accuracy_m", 40, step=1, model_id=best)
    client.log_metric(run, "accuracy_m", 900, step=2, model_id=last)
    client.log_metric(run, "loss", 3, step=2, model_id=last)
    source, expected = form.format(model=best, run=run), {"accuracy_m": 40, "training_samples": 7}
    with registry.download_logged(source) as folder:
        assert file_digest(folder / "model.onnx") == file_digest(model)
    assert registry.metrics_of_logged(source) == expected
    client.create_registered_model(registry._name)
    client.create_model_version(registry._name, source, run)
    assert registry.find(version="1").metrics == expected


def test_reading_a_model_asks_for_no_other_run_of_its_experiment(registry, model, monkeypatch):
    """A download gets only the model itself from MLflow's search. Its metrics need only its own run's checkpoints."""
    client = registry._client()
    experiment = client.create_experiment(uuid4().hex)
    run, other_run = (client.create_run(experiment).info.run_id for _ in range(2))
    best, last, _ = (
        client.create_logged_model(experiment, name, source_run_id=of).model_id
        for name, of in (("best", run), ("last", run), ("best", other_run))
    )
    client.log_model_artifact(best, str(model))
    search, sent = client.search_logged_models, set()

    def recording_search(*arguments, **options):
        page = search(*arguments, **options)
        sent.update(logged.model_id for logged in page)
        return page

    monkeypatch.setattr(client, "search_logged_models", recording_search)
    with registry.download_logged(f"runs:/{run}/best"):
        assert sent == {best}
    registry.metrics_of_logged(f"runs:/{run}/best")
    assert sent == {best, last}


def test_marks_that_give_no_role_are_named(registry, model):
    """A stage or alias on the version that has the role anyway is no news."""
    first, second = registry.register(model, alias="production"), without_alias(registry, model)
    move_to_stage(registry, first, "Production")
    registry._client().set_registered_model_alias(registry._name, "PRODUCTION", first)
    assert registry.view().passed_over == ()
    move_to_stage(registry, second, "Production")
    registry._client().set_registered_model_alias(registry._name, "Canary", second)
    view = registry.view()
    assert view.aliases == {"production": first}
    assert [mark.partition(",")[0] for mark in view.passed_over] == [
        f"version {second} has the alias `Canary`",
        f"version {second} has the stage Production",
    ]


def test_the_version_that_served_last_is_found(registry, model):
    """The order of serving counts, not that of registering. A failed version does not."""
    first, second, third = (without_alias(registry, model) for _ in range(3))
    assert registry.last_served(besides=third) is None
    for version in (second, first, third):
        registry.note_served(version)
    assert (registry.last_served(besides=third).version, registry.last_served(besides=third).alias) == (
        first,
        "production",
    )
    registry.mark_failed(first, "bad")
    assert registry.last_served(besides=third).version == second


def test_the_version_that_served_last_may_be_known_to_workers_or_to_an_earlier_ctl_only(registry, model):
    """Workers and today's `ctl` share one sequence. The tag of earlier releases counts only without that."""
    first, second, third, broken = (without_alias(registry, model) for _ in range(4))
    registry._client().set_model_version_tag(registry._name, first, "heimdall.served", "7")
    assert registry.last_served(besides=broken).version == first
    registry.note_loaded(third)
    assert registry.last_served(besides=broken).version == third
    registry.note_served(second)
    assert registry.last_served(besides=broken).version == second


@pytest.mark.parametrize("status", [401, 403])
@pytest.mark.parametrize("body", [b"No entry", b'{"message": "No entry"}', b'{"error_code": "PERMISSION_DENIED"}'])
def test_a_refused_login_is_blamed_on_the_credentials(status, body):
    """MLflow and its proxies refuse in plain text or in JSON. The address is right in either case."""

    class Refusing(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(status)
            self.end_headers()
            self.wfile.write(body)

    with HTTPServer(("127.0.0.1", 0), Refusing) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        with pytest.raises(Unavailable, match=r"refuses? the credentials: check MLFLOW_TRACKING_USERNAME"):
            Registry(f"http://127.0.0.1:{server.server_port}", "m").view()
        server.shutdown()
