"""Client for the MLflow model registry. All calls block, so run them in a thread.

If there is no alias `production`, the newest version in the stage `Production` is used.

MLflow itself creates or migrates a database even when only reading it. In this client, only `register` creates a
database and only `migrate` migrates it, so a mistyped path causes an error.
"""

import logging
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
    LOADED_TAG,
    PAUSED_TAG,
    PREVIOUS_TAG,
    PRODUCTION,
    ROLLBACK_TAG,
    SERVED_TAG,
    SHADOW,
    RegistryView,
    VersionRecord,
    served_rank,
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

logger = logging.getLogger(__name__)

DIGEST_TAG: Final = "heimdall.digest"
PARTS: Final = (PRODUCTION, CANARY, SHADOW)
_STAGE: Final = "Production"
_MAX_TEXT: Final = 300
_MAX_REASON: Final = 800
"""Maximum length of the text that explains a model rollback, in characters.

The text is stored as JSON in an MLflow tag, which some MLflow versions limit to 5,000 characters. The maximum leaves
room for JSON escapes, such as the six characters of a Unicode escape.
"""
_NOT_READABLE: Final = NOT_THERE | {"PERMISSION_DENIED"}

ResultT = TypeVar("ResultT")


class Registry:
    """Client for one registered model in MLflow.

    Args:
        tracking_uri: URL of the MLflow server, or `sqlite:///…`.
        with_metrics: whether `view` and `find` also read the versions' training metrics, which can take long.
    """

    def __init__(self, tracking_uri: str, name: str, *, with_metrics: bool = True) -> None:
        self._with_metrics = with_metrics
        self._uri = tracking_uri
        self._name = name
        self._made: Any = None

    def prepare(self) -> None:
        """Import MLflow and create its client in advance. Errors are ignored, as the first real call raises them."""
        with suppress(Exception):
            load_mlflow()
            self._ask(self._client)

    def absent_file(self) -> Path | None:
        """Return the registry's path if it is a local registry that has not been created yet, and None otherwise."""
        file = Path(url2pathname(urlsplit(self._uri).path)) if self._uri.startswith("file:") else sqlite_file(self._uri)
        return None if file is None or file.exists() else file

    def is_empty(self) -> bool:
        """Return whether the registered model has no versions or does not exist.

        Raises:
            Unavailable: the registry does not answer.
        """
        return self.absent_file() is not None or not self._ask(self._versions)

    def view(self) -> RegistryView:
        """Read the aliases, versions and tags.

        Raises:
            ModelRejected: the registry does not have this model.
            Unavailable: the registry does not answer.
        """
        return self._ask(self._view)

    def mark_failed(self, version: str, reason: str, at: str | None = None) -> None:
        """Tag a version as rolled back. `at` is the time of the rollback in RFC 3339 format. The call is idempotent.

        Raises:
            ModelRejected: there is no such version.
            Unavailable: the registry does not answer.
        """
        record = Rollback(version=version, at=at, reason=_shortened(reason)).model_dump_json()
        self._ask(lambda: self._client().set_model_version_tag(self._name, version, ROLLBACK_TAG, record))
        self._ask(lambda: self._client().set_model_version_tag(self._name, version, FAILED_TAG, reason[:_MAX_TEXT]))

    def note_served(self, version: str) -> None:
        """Record in the registry that the workers now run this model version in production."""
        self._ask(lambda: self._note_served(version))
        self.note_loaded(version)

    def note_loaded(self, version: str) -> None:
        """Record that a worker has loaded this version as production. A rollback does not depend on that."""
        self._ask(lambda: self._note_served(version, tag=LOADED_TAG))

    def last_served(self, besides: str) -> VersionRecord | None:
        """Return the version that served last and has not failed, other than `besides`. Raises as `view` does."""
        ranks = {
            record.version: (served_rank(record.tags, LOADED_TAG), served_rank(record.tags))
            for record in self.records()
            if not record.failed
        }
        served = [version for version, rank in ranks.items() if any(rank) and version != besides]
        return self.find(alias=PRODUCTION, version=max(served, key=ranks.__getitem__)) if served else None

    def try_tagging(self, version: str) -> None:
        """Check for permission to set tags, by rewriting a version's digest tag.

        Raises the same errors as `mark_failed`.
        """
        if (digest := self.find(version=version).digest) is not None:
            self._ask(
                lambda: self._client().set_model_version_tag(self._name, version, DIGEST_TAG, digest),
                "the registry does not accept the tag",
            )

    def records(self) -> list[VersionRecord]:
        """Return all versions, newest first, without roles or metrics. Raises the same errors as `view`."""
        newest_first = sorted(self._ask(self._versions), key=lambda model_version: -int(model_version.version))
        return [self._listed(model_version) for model_version in newest_first]

    def find(self, *, alias: str | None = None, version: str | None = None) -> VersionRecord:
        """Find a version by its number or alias.

        Raises:
            ModelRejected: there is no such version.
            Unavailable: the registry does not answer.
        """
        return self._ask(lambda: self._find(version or self._of_alias(str(alias)), alias or ""))

    def metrics_of_version(self, version: str) -> dict[str, float]:
        """Return a version's training metrics. Raises the same errors as `find`."""
        model_version = self._ask(lambda: self._client().get_model_version(self._name, version))
        return self._ask(lambda: self._metrics(model_version.run_id, model_version.source))

    @contextmanager
    def download(self, record: VersionRecord, *, weights: bool = False) -> Iterator[Path]:
        """Download a version, and yield a temporary directory with its `model.onnx` and any `contract.json`.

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
        """Download an unregistered model (`runs:/RUN/PATH` or `models:/MODEL_ID`), and yield its directory."""
        with tempfile.TemporaryDirectory(prefix="heimdall-model-") as directory:
            fetch = partial(self._fetch, source, "it", Path(directory), weights=weights)
            self._ask(fetch, f"the files of {source} are not available")
            yield Path(directory)

    def run_of_logged(self, source: str) -> str | None:
        """Return the ID of the MLflow run that logged a model, if any. Raises the same errors as `find`."""
        return self._ask(lambda: run_of(self._client(), source))

    def metrics_of_logged(self, source: str) -> dict[str, float]:
        """Return the metrics of a logged model. Raises the same errors as `find`."""
        run_id = self.run_of_logged(source)
        return self._ask(lambda: self._metrics(run_id, source))

    def register(
        self,
        model: Path,
        *,
        alias: str | None,
        contract: Path | None = None,
        metrics: dict[str, float] | None = None,
        tags: dict[str, str] | None = None,
    ) -> str:
        """Register a model file as a new version, tagged with its digest and `tags`.

        Creates the registry if it is an SQLite file that does not exist.

        Args:
            alias: the alias to assign, such as `production`, or None to only register the version.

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
            raise ModelRejected(
                "only a database can be migrated, and the tracking URI is not one. To migrate an MLflow server, run "
                "`mlflow db upgrade` on the server's database"
            )
        return self._ask(lambda: database.migrate(self._uri), "the migration failed")

    def _ask(
        self, request: Callable[[], ResultT], failing: str = "the registry does not answer", *, creates: bool = False
    ) -> ResultT:
        try:
            if not creates:
                self._refuse_absent()
            return request()
        except HeimdallError:
            raise
        except Exception as error:
            raise translated(error, failing, self._uri) from error

    def _refuse_absent(self) -> None:
        if (file := self.absent_file()) is not None:
            raise database.NoRegistry(f"there is no registry: the file {file} does not exist")

    def _client(self, *, creates: bool = False) -> Any:
        """Return MLflow's client, creating it on first use."""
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
        # Always include the predecessor, because a worker may see production fail before the registry shows it.
        if previous is not None and previous not in records:
            previous_record = self._find_if_exists(previous)
            if previous_record is not None:
                records[previous] = previous_record
        return RegistryView(parts, records, model.tags.get(PAUSED_TAG), tuple(_passed_over(model, parts)))

    def _staged(self) -> str | None:
        """Return the newest version in the stage Production, for registries that use stages instead of aliases."""
        staged = [int(version.version) for version in self._versions() if version.current_stage == _STAGE]
        return str(max(staged)) if staged else None

    def _versions(self) -> list[Any]:
        return list(all_pages(self._client().search_model_versions, f"name = '{self._name}'"))

    def _note_served(self, version: str, *, again: bool = True, tag: str = SERVED_TAG) -> None:
        tags = self._client().get_model_version(self._name, version).tags
        last = max((served_rank(other.tags, tag) for other in self._versions()), default=0)
        if tag not in tags or (again and served_rank(tags, tag) < last):
            # Never undone: that a version served stays true.
            self._client().set_model_version_tag(self._name, version, tag, str(last + 1))

    def _of_alias(self, alias: str) -> str:
        return str(self._client().get_model_version_by_alias(self._name, alias).version)

    def _find(self, version: str, alias: str) -> VersionRecord:
        return self._record(self._client().get_model_version(self._name, version), alias)

    def _find_if_exists(self, version: str) -> VersionRecord | None:
        """Return a version's record, or None if the version does not exist."""
        try:
            return self._find(version, PRODUCTION)
        except load_mlflow().exceptions.MlflowException as error:
            if error.error_code in NOT_THERE:
                return None
            raise

    def _record(self, model_version: Any, alias: str) -> VersionRecord:
        files = self._client().get_model_version_download_uri(self._name, model_version.version)
        record = replace(self._listed(model_version), alias=alias, source=files)
        if not self._with_metrics:
            return record
        try:
            return replace(record, metrics=self._ask(lambda: self._metrics(model_version.run_id, model_version.source)))
        except HeimdallError as error:
            logger.warning("the metrics of version %s are left out: %s", record.version, error)
            return record

    def _listed(self, model_version: Any) -> VersionRecord:
        """Convert an MLflow model version to a `VersionRecord`, omitting the fields that need further requests."""
        return VersionRecord(
            name=self._name,
            version=str(model_version.version),
            alias="",
            digest=model_version.tags.get(DIGEST_TAG),
            source=model_version.source,
            run_id=model_version.run_id or None,
            created_ms=int(model_version.creation_timestamp),
            tags=dict(model_version.tags),
        )

    def _metrics(self, run_id: str | None, source: str) -> dict[str, float]:
        """Return a model's metrics for display, or an empty dict if its MLflow run is deleted or unreadable."""
        try:
            metrics = metrics_of(self._client(), run_id, source)
        except load_mlflow().exceptions.MlflowException as error:
            if error.error_code in _NOT_READABLE:
                return {}
            raise
        # JSON has no NaN and no infinity.
        return {key: value for key, value in metrics.items() if math.isfinite(value)}

    def _fetch(self, source: str, label: str, directory: Path, *, weights: bool) -> None:
        files = source_files(self._client(), source, self._uri)
        graphs = [address for address, name in files.items() if name.endswith(".onnx")]
        if len(graphs) != 1:
            raise ModelRejected(f"{label} contains {len(graphs)} .onnx files; it must contain exactly one")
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
        downloaded = load_mlflow().artifacts.download_artifacts(
            artifact_uri=address, dst_path=directory, tracking_uri=self._uri
        )
        return Path(downloaded)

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
        created = self._client().create_model_version(self._name, run.info.artifact_uri, run.info.run_id, tags=tags)
        if alias is not None:
            self._client().set_registered_model_alias(self._name, alias, created.version)
        return str(created.version)

    @file_transfer()
    def _upload(self, run_id: str, directory: str) -> None:
        try:
            self._ask(lambda: self._client().log_artifacts(run_id, directory), "the model's files cannot be stored")
        except HeimdallError:
            with suppress(Exception):
                self._client().set_terminated(run_id, "FAILED")
            raise


def _passed_over(model: Any, parts: dict[str, str]) -> Iterator[str]:
    """Yield a sentence for each mark of a registered model that seems to give a version a role, but does not."""
    marks = [
        (str(version), f"the alias `{alias}`", alias.lower(), f"workers read only `{alias.lower()}`, in lower case")
        for alias, version in model.aliases.items()
        if alias.lower() in PARTS
    ]
    marks += [
        (str(latest.version), f"the stage {_STAGE}", PRODUCTION, f"the alias `{PRODUCTION}` takes precedence")
        for latest in model.latest_versions or ()
        if latest.current_stage == _STAGE
    ]
    for version, mark, role, reason in marks:
        if parts.get(role) != version:
            yield f"version {version} has {mark}, but does not serve as {role}, because {reason}"


def _shortened(reason: str) -> str:
    return reason if len(reason) <= _MAX_REASON else f"{reason[:_MAX_REASON]}…"


_registry = lru_cache(maxsize=1)(partial(Registry, with_metrics=False))


def work(order: Line, tell: Tell) -> None:
    """Handle one registry call in the child of `RegistryProcess`, and send the result or error to the parent."""
    try:
        answer = _answer(_registry(order["tracking_uri"], order["name"]), order["call"], order["arguments"])
    except ModelRejected as error:
        tell({"rejected": error.reason})
    except Unavailable as error:
        tell({"unavailable": str(error)})
    else:
        tell({"answer": answer})


def _answer(registry: Registry, call: str, arguments: Line) -> Any:
    match call:
        case "prepare":
            registry.prepare()
        case "view":
            return asdict(registry.view())
        case "find":
            return asdict(registry.find(**arguments))
        case "metrics":
            return {version: registry.metrics_of_version(version) for version in arguments["versions"]}
        case "fetch":
            registry.fetch(VersionRecord(**arguments["record"]), Path(arguments["directory"]))
        case "last_served":
            record = registry.last_served(**arguments)
            return asdict(record) if record else None
        case "note_loaded":
            registry.note_loaded(**arguments)
        case "mark_failed":
            registry.mark_failed(**arguments)
        case "try_tagging":
            registry.try_tagging(**arguments)
    return None
