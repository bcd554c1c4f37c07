"""The MLflow registry: roles of versions, and their files. Blocking: run it in a thread.

Without an alias `production`, the newest version in the stage `Production` is used. MLflow creates or migrates a
database even to read it. Here only `register` creates one, so that a mistyped path is noticed, and only `migrate`
migrates.
"""

import math
import shutil
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict, replace
from functools import lru_cache, partial
from pathlib import Path
from typing import Any, Final, TypeVar
from urllib.parse import urlsplit
from urllib.request import url2pathname

from heimdall.errors import HeimdallError, ModelRejected
from heimdall.model.files import CONTRACT_NAME, MODEL_NAME, file_digest
from heimdall.wire.control import Rollback
from worker.child import Line, Tell
from worker.errors import Unavailable
from worker.rollout.plan import (
    CANARY,
    FAILED_TAG,
    PAUSED_TAG,
    PREVIOUS_TAG,
    PRODUCTION,
    ROLLBACK_TAG,
    SHADOW,
    RegistryView,
    VersionRecord,
)
from worker.rollout.registry import database
from worker.rollout.registry.mlflow_library import (
    NOT_THERE,
    all_pages,
    file_transfer,
    load_mlflow,
    sqlite_file,
    translated,
)
from worker.rollout.registry.sources import check_server, metrics_of, run_of, source_files

DIGEST_TAG: Final = "heimdall.digest"
PARTS: Final = (PRODUCTION, CANARY, SHADOW)
_STAGE: Final = "Production"
_MAX_TEXT: Final = 300
_MAX_REASON: Final = 800
"""Even if JSON escapes every character, a tag stays within the 5,000 characters that every MLflow stores."""
_NOT_READABLE: Final = NOT_THERE | {"PERMISSION_DENIED"}

ResultT = TypeVar("ResultT")


class Registry:
    """One registered model.

    Args:
        tracking_uri: of the MLflow server, or `sqlite:///…`.
    """

    def __init__(self, tracking_uri: str, name: str) -> None:
        self._uri = tracking_uri
        self._name = name
        self._made: Any = None

    def prepare(self) -> None:
        """Import MLflow, and what a registry of this kind needs, before the first call; what fails here fails there."""
        with suppress(Exception):
            load_mlflow()
            self._ask(self._client)

    def absent_file(self) -> Path | None:
        """The registry's SQLite file or folder if it does not exist yet. None if it does, and for any other."""
        file = Path(url2pathname(urlsplit(self._uri).path)) if self._uri.startswith("file:") else sqlite_file(self._uri)
        return None if file is None or file.exists() else file

    def is_empty(self) -> bool:
        """Whether the model has no version, or does not exist.

        Raises:
            Unavailable: the registry does not answer.
        """
        return self.absent_file() is not None or not self._ask(self._versions)

    def view(self) -> RegistryView:
        """Read the aliases, versions and tags.

        Raises:
            ModelRejected: it answers, but does not have this model.
            Unavailable: it does not answer.
        """
        return self._ask(self._view)

    def mark_failed(self, version: str, reason: str, at: str | None = None) -> None:
        """Mark a version as rolled back, `at` a time in RFC 3339. Idempotent.

        Raises:
            ModelRejected: there is no such version.
            Unavailable: the registry does not answer.
        """
        record = Rollback(version=version, at=at, reason=_shortened(reason)).model_dump_json()
        self._ask(lambda: self._client().set_model_version_tag(self._name, version, ROLLBACK_TAG, record))
        self._ask(lambda: self._client().set_model_version_tag(self._name, version, FAILED_TAG, reason[:_MAX_TEXT]))

    def try_tagging(self, version: str) -> None:
        """Find out whether this login may mark a version, by writing its digest again. Raises like `mark_failed`."""
        if (digest := self.find(version=version).digest) is not None:
            self._ask(
                lambda: self._client().set_model_version_tag(self._name, version, DIGEST_TAG, digest),
                "the registry takes no tag",
            )

    def records(self) -> list[VersionRecord]:
        """All versions, the newest first, without their roles and metrics. Raises what `view` raises."""
        newest_first = sorted(self._ask(self._versions), key=lambda found: -int(found.version))
        return [self._listed(found) for found in newest_first]

    def find(self, *, alias: str | None = None, version: str | None = None) -> VersionRecord:
        """Find a version by its number or alias.

        Raises:
            ModelRejected: there is no such version.
            Unavailable: the registry does not answer.
        """
        return self._ask(lambda: self._find(version or self._of_alias(str(alias)), alias or ""))

    @contextmanager
    def download(self, record: VersionRecord, *, weights: bool = False) -> Iterator[Path]:
        """Provide a temporary directory with `model.onnx` and, if there is one, `contract.json` of a version.

        Args:
            weights: also provide the files beside the model, which may contain its weights.

        Raises:
            ModelRejected: the version does not have exactly one ONNX file.
            Unavailable: the artifacts cannot be downloaded now.
        """
        with tempfile.TemporaryDirectory(prefix="heimdall-model-") as directory:  # Created with mode 0700.
            self.fetch(record, Path(directory), weights=weights)
            yield Path(directory)

    def fetch(self, record: VersionRecord, directory: Path, *, weights: bool = False) -> None:
        """Download the files of one version into a directory; see `download`.

        Raises:
            ModelRejected: the version does not have exactly one ONNX file.
            Unavailable: the artifacts cannot be downloaded now.
        """
        label = f"version {record.version}"
        fetch = partial(self._fetch, record.source, label, directory, weights=weights)
        self._ask(fetch, f"the files of {label} are not available")

    @contextmanager
    def download_logged(self, source: str, *, weights: bool = False) -> Iterator[Path]:
        """Like `download`, for a model that is logged but not registered: `runs:/RUN/PATH` or `models:/MODEL_ID`."""
        with tempfile.TemporaryDirectory(prefix="heimdall-model-") as directory:
            fetch = partial(self._fetch, source, "it", Path(directory), weights=weights)
            self._ask(fetch, f"the files of {source} are not available")
            yield Path(directory)

    def run_of_logged(self, source: str) -> str | None:
        """The training run behind such a source, if it has one. Raises what `find` raises."""
        return self._ask(lambda: run_of(self._client(), source))

    def metrics_of_logged(self, source: str) -> dict[str, float]:
        """Metrics of a logged model. Raises what `find` raises."""
        run_id = self.run_of_logged(source)
        return self._ask(lambda: self._metrics(run_id, source))

    def register(
        self,
        model: Path,
        *,
        contract: Path | None = None,
        alias: str | None = PRODUCTION,
        metrics: dict[str, float] | None = None,
        tags: dict[str, str] | None = None,
    ) -> str:
        """Register a model file as a new version with its digest and `tags`, and point `alias` to it, if given.

        Creates the registry if it is an SQLite file that does not exist.

        Returns:
            The new version.

        Raises:
            Unavailable: the registry does not answer.
        """
        return self._ask(lambda: self._register(model, contract, alias, metrics or {}, tags or {}), creates=True)

    def migrate(self) -> tuple[bool, Path | None]:
        """Migrate the registry's database to the installed MLflow; see `database.migrate`.

        Raises:
            ModelRejected: the registry is not opened as a database.
            Unavailable: it cannot be migrated.
        """
        if not database.is_database(self._uri):
            raise ModelRejected("the tracking URI is not a database: for a server, run `mlflow db upgrade` there")
        return self._ask(lambda: database.migrate(self._uri), "the migration failed")

    def _ask(
        self, question: Callable[[], ResultT], failing: str = "the registry does not answer", *, creates: bool = False
    ) -> ResultT:
        try:
            if not creates:
                self._refuse_absent()
            return question()
        except HeimdallError:
            raise
        except Exception as error:
            raise translated(error, failing) from error

    def _refuse_absent(self) -> None:
        if (file := self.absent_file()) is not None:
            raise database.NoRegistry(f"there is no registry: the file {file} does not exist")

    def _client(self, *, creates: bool = False) -> Any:
        """MLflow's client, created on first use."""
        if self._made is None:
            if database.is_database(self._uri) and self.absent_file() is None:
                database.check_schema(self._uri, may_be_empty=creates)
            self._made = load_mlflow().tracking.MlflowClient(self._uri, registry_uri=self._uri)
        return self._made

    def _view(self) -> RegistryView:
        model = self._client().get_registered_model(self._name)
        aliases = {str(alias): str(version) for alias, version in model.aliases.items()}
        if PRODUCTION not in aliases and (staged := self._staged()) is not None:
            aliases[PRODUCTION] = staged
        parts: dict[str, str] = {alias: aliases[alias] for alias in PARTS if alias in aliases}
        records = {version: self._find(version, alias) for alias, version in reversed(parts.items())}
        production = records.get(parts.get(PRODUCTION, ""))
        previous = production.tags.get(PREVIOUS_TAG) if production is not None else None
        # Even if production has not failed yet: a worker may know earlier than the registry.
        if previous is not None and previous not in records and (found := self._find_perhaps(previous)) is not None:
            records[previous] = found
        return RegistryView(parts, records, model.tags.get(PAUSED_TAG))

    def _staged(self) -> str | None:
        """The newest version in the stage Production, for registries that use stages."""
        staged = [int(version.version) for version in self._versions() if version.current_stage == _STAGE]
        return str(max(staged)) if staged else None

    def _versions(self) -> list[Any]:
        return list(all_pages(self._client().search_model_versions, f"name = '{self._name}'"))

    def _of_alias(self, alias: str) -> str:
        return str(self._client().get_model_version_by_alias(self._name, alias).version)

    def _find(self, version: str, alias: str) -> VersionRecord:
        return self._record(self._client().get_model_version(self._name, version), alias)

    def _find_perhaps(self, version: str) -> VersionRecord | None:
        """Find a version named by a tag; None if it does not exist."""
        try:
            return self._find(version, PRODUCTION)
        except load_mlflow().exceptions.MlflowException as error:
            if error.error_code in NOT_THERE:
                return None
            raise

    def _record(self, found: Any, alias: str) -> VersionRecord:
        files = self._client().get_model_version_download_uri(self._name, found.version)
        return replace(
            self._listed(found), alias=alias, source=files, metrics=self._metrics(found.run_id, found.source)
        )

    def _listed(self, found: Any) -> VersionRecord:
        """What is known of a version without further requests."""
        return VersionRecord(
            name=self._name,
            version=str(found.version),
            alias="",
            digest=found.tags.get(DIGEST_TAG),
            source=found.source,
            run_id=found.run_id or None,
            created_ms=int(found.creation_timestamp),
            tags=dict(found.tags),
        )

    def _metrics(self, run_id: str | None, source: str) -> dict[str, float]:
        """Metrics of a model; empty if its run was deleted, or if the login may not read it. They are only shown."""
        try:
            metrics = metrics_of(self._client(), run_id, source)
        except load_mlflow().exceptions.MlflowException as error:
            if error.error_code in _NOT_READABLE:
                return {}
            raise
        # NaN is not equal to itself, so a record with one would always seem to have changed.
        return {key: value for key, value in metrics.items() if math.isfinite(value)}

    def _fetch(self, source: str, label: str, directory: Path, *, weights: bool) -> None:
        files = source_files(self._client(), source, self._uri)
        graphs = [address for address, name in files.items() if name.endswith(".onnx")]
        if len(graphs) != 1:
            raise ModelRejected(f"{label} holds {len(graphs)} .onnx files; it must be one")
        wanted = {address: name for address, name in files.items() if name == CONTRACT_NAME}
        if weights:  # The source may be the graph's file itself.
            beside = source_files(self._client(), graphs[0].rpartition("/")[0], self._uri)
            wanted |= {address: name for address, name in beside.items() if name not in {MODEL_NAME, CONTRACT_NAME}}
        wanted[graphs[0]] = MODEL_NAME
        for address, name in wanted.items():
            with tempfile.TemporaryDirectory(dir=directory) as staging:
                self._download(address, staging).replace(directory / name)

    @file_transfer()
    def _download(self, address: str, directory: str) -> Path:
        got = load_mlflow().artifacts.download_artifacts(
            artifact_uri=address, dst_path=directory, tracking_uri=self._uri
        )
        return Path(got)

    def _create_experiment(self) -> str:
        file = sqlite_file(self._uri)  # The files go beside it, not into the current directory.
        location = None if file is None else (file.parent / "artifacts").as_uri()
        return str(self._client().create_experiment(self._name, artifact_location=location))

    def _register(
        self, model: Path, contract: Path | None, alias: str | None, metrics: dict[str, float], tags: dict[str, str]
    ) -> str:
        try:
            self._client(creates=True).create_registered_model(self._name)
        except load_mlflow().exceptions.MlflowException as error:
            if error.error_code != "RESOURCE_ALREADY_EXISTS":
                raise
        experiment = self._client().get_experiment_by_name(self._name)
        experiment_id = experiment.experiment_id if experiment else self._create_experiment()
        run = self._client().create_run(experiment_id, tags=tags)
        check_server(run.info.artifact_uri, self._uri)
        with tempfile.TemporaryDirectory() as staging:
            shutil.copy(model, Path(staging, MODEL_NAME))
            if contract is not None:
                shutil.copy(contract, Path(staging, CONTRACT_NAME))
            self._upload(run.info.run_id, staging)
        for key, value in metrics.items():
            self._client().log_metric(run.info.run_id, key, value)
        self._client().set_terminated(run.info.run_id)
        tags = tags | {DIGEST_TAG: file_digest(model)}
        made = self._client().create_model_version(self._name, run.info.artifact_uri, run.info.run_id, tags=tags)
        if alias is not None:
            self._client().set_registered_model_alias(self._name, alias, made.version)
        return str(made.version)

    @file_transfer()
    def _upload(self, run_id: str, directory: str) -> None:
        try:
            self._ask(lambda: self._client().log_artifacts(run_id, directory), "the model's files cannot be stored")
        except HeimdallError:
            with suppress(Exception):
                self._client().set_terminated(run_id, "FAILED")
            raise


def _shortened(reason: str) -> str:
    return reason if len(reason) <= _MAX_REASON else f"{reason[:_MAX_REASON]}…"


_registry = lru_cache(maxsize=1)(Registry)


def work(order: Line, tell: Tell) -> None:
    """Run in the child of `RegistryProcess`: call the registry, and send one line with its answer or error."""
    registry, arguments = _registry(order["tracking_uri"], order["name"]), order["arguments"]
    answer = None
    try:
        match order["call"]:
            case "prepare":
                registry.prepare()
            case "view":
                answer = asdict(registry.view())
            case "find":
                answer = asdict(registry.find(**arguments))
            case "fetch":
                registry.fetch(VersionRecord(**arguments["record"]), Path(arguments["directory"]))
            case "mark_failed":
                registry.mark_failed(**arguments)
            case "try_tagging":
                registry.try_tagging(**arguments)
    except ModelRejected as error:
        tell({"rejected": error.reason})
    except Unavailable as error:
        tell({"unavailable": str(error)})
    else:
        tell({"answer": answer})
