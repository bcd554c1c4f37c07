"""Client for the MLflow model registry. All calls block, so run them in a thread.

MLflow itself creates or migrates a database even when only reading it. In this client, only `register` creates a
database and only `migrate` migrates it, so a mistyped path causes an error.
"""

import logging
import math
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any, Final

from heimdall.errors import CaptureError, HeimdallError, ModelRejected
from heimdall.inference.model.files import CONTRACT_NAME
from heimdall.wire.control import Rollback
from worker.rollout.manifest import INHERIT_TAG, MANIFEST_TAG, Manifest, manifest_in
from worker.rollout.plan import (
    CANARY,
    CANARY_TAGS,
    FAILED_TAG,
    LAST_FAILURE_TAG,
    PAUSED_TAG,
    PREVIOUS_TAG,
    PRODUCTION,
    ROLLBACK_TAG,
    RegistryView,
    VersionRecord,
)
from worker.rollout.registry import database
from worker.rollout.registry.files import Downloader
from worker.rollout.registry.history import History
from worker.rollout.registry.mlflow_library import (
    ALREADY_THERE,
    NOT_READABLE,
    NOT_THERE,
    all_pages,
    ignoring,
    load_mlflow,
    sqlite_file,
    translated,
)
from worker.rollout.registry.removal import ENDED_TAG, REMOVED, has_ended, remove_alias, remove_tag, tags_of
from worker.rollout.registry.roles import ROLES, TRIAL_ROLES, newest_in, passed_over, roles_of
from worker.rollout.registry.sources import local_path, metrics_of, run_of
from worker.rollout.registry.uploads import Uploader
from worker.rollout.registry.uri import check_registry_uri
from worker.rollout.room import ANY_ROOM, Room
from worker.rollout.version_files import check_storable, check_weights, model_digest, model_files

logger = logging.getLogger(__name__)

DIGEST_TAG: Final = "heimdall.digest"
"""Tag that holds the digest of a version that `register` has stored. Other versions get a manifest instead."""
_TRIED_TAG: Final = "heimdall.permission_test"
"""Tag that `try_tagging` writes if a version has none to rewrite. Its value makes it count as removed."""
_MAX_TEXT: Final = 300
_MAX_REASON: Final = 800
"""Maximum length of the text that explains a model rollback, in characters.

The text is stored as JSON in an MLflow tag, which some MLflow versions limit to 5,000 characters. The maximum leaves
room for JSON escapes, such as the six characters of a Unicode escape.
"""


class Registry:
    """Client for one registered model in MLflow.

    Args:
        tracking_uri: URL of the MLflow server, or `sqlite:///…`.
        with_metrics: whether `view` and `find` also read the versions' training metrics, which can take long.

    Raises:
        CaptureError: workers could not use the URI.
    """

    def __init__(self, tracking_uri: str, name: str, *, with_metrics: bool = True) -> None:
        try:
            check_registry_uri(tracking_uri)
        except ValueError as error:
            raise CaptureError(f"the tracking URI is not valid: it {error}") from None
        self._with_metrics = with_metrics
        self._uri = tracking_uri
        self._name = name
        self._made: Any = None

    def prepare(self) -> None:
        """Import MLflow and create its client in advance. Errors are ignored, as the first real call raises them."""
        with suppress(Exception):
            load_mlflow()
            self._ask(self._client)

    @property
    def sqlite_file(self) -> Path | None:
        """The database file of an SQLite registry, or None for any other registry."""
        return sqlite_file(self._uri)

    def absent_file(self) -> Path | None:
        """Return the registry's path if it is a local registry that has not been created yet, and None otherwise."""
        file = local_path(self._uri) if self._uri.startswith("file:") else self.sqlite_file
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

    def note_last_failure(self, version: str, reason: str) -> None:
        """Record why a version has failed, before it gets another trial. Raises as `mark_failed` does."""
        text = _shortened(reason)
        self._ask(lambda: self._client().set_model_version_tag(self._name, version, LAST_FAILURE_TAG, text))

    def note_served(self, version: str) -> None:
        """Record in the registry that the workers now run this model version in production."""
        self._ask(lambda: self._history().note_served(version))
        self.note_loaded(version)

    def note_loaded(self, version: str) -> None:
        """Record that a worker has loaded this version as production, and end the trial that led up to that."""
        self._ask(lambda: self._history().note_loaded(version))
        self._ask(lambda: self._end_trial(version))
        self._ask(self._forget_ended_trials)

    def last_served(self, besides: str) -> VersionRecord | None:
        """Return the version that served last and has not failed, other than `besides`. Raises as `view` does."""
        version = self._ask(lambda: self._history().last_served(besides))
        return None if version is None else self.find(alias=PRODUCTION, version=version)

    def allows_inheritance(self) -> bool:
        """Return whether versions may take the serving version's contract. Raises the same errors as `view`."""
        tags = self._ask(lambda: self._client().get_registered_model(self._name).tags)
        return str(tags.get(INHERIT_TAG)).strip().lower() == "true"

    def allow_inheritance(self) -> None:
        """Let versions take the serving version's contract. Raises the same errors as `view`."""
        self._ask(lambda: self._client().set_registered_model_tag(self._name, INHERIT_TAG, "true"))

    def record_manifest(self, version: str, manifest: Manifest, contract: Path | None) -> VersionRecord:
        """Record a version's manifest unless it has one, and return its record. Raises as `mark_failed` does.

        MLflow has no conditional writes. Of simultaneous calls the last one wins, and workers follow it at their next
        poll. Their manifests have the same digest, because they have read the same files.

        Args:
            contract: the contract's file, to be stored too, or None if it is among the version's own files.
        """
        failing = f"the validation of version {version} cannot be recorded"
        self._ask(lambda: self._record_manifest(version, manifest, contract), failing)
        return self.find(version=version)

    def log_metrics(self, run_id: str, metrics: Mapping[str, float]) -> None:
        """Add metrics to a run. Raises the same errors as `find`."""
        for key, value in metrics.items():
            self._ask(partial(self._client().log_metric, run_id, key, value))

    def try_tagging(self, version: str) -> None:
        """Check for permission to set a version's tags, by rewriting one. Raises as `mark_failed` does."""
        tags = self.find(version=version).tags
        name = next((name for name in (DIGEST_TAG, MANIFEST_TAG) if name in tags), _TRIED_TAG)
        rewrite = partial(self._client().set_model_version_tag, self._name, version, name, tags.get(name, REMOVED))
        self._ask(rewrite, "the registry does not accept the tag")

    def try_storing(self, version: str) -> None:
        """Check for permission to store a contract in a version's run. Raises as `mark_failed` does."""
        run_id = self.find(version=version).run_id
        uploader = Uploader(self._client(), self._uri, self._name)
        self._ask(partial(uploader.try_editing, run_id), "the version's run cannot be edited")

    def records(self) -> list[VersionRecord]:
        """Return all versions, newest first, without roles or metrics. Raises the same errors as `view`."""
        newest_first = sorted(self._ask(self._versions), key=lambda model_version: -int(model_version.version))
        return self._ask(lambda: [self._listed(model_version) for model_version in newest_first])

    def find(self, *, alias: str | None = None, version: str | None = None) -> VersionRecord:
        """Find a version by its number, or by an alias. A role is also found if a stage gives it.

        Raises:
            ModelRejected: there is no such version.
            Unavailable: the registry does not answer.
        """
        return self._ask(lambda: self._find(version or self._of_alias(str(alias)), alias or ""))

    def find_staged(self, stage: str) -> VersionRecord:
        """Find the newest version in a stage, or the newest of all for `latest`. Raises as `find` does."""
        self._ask(lambda: self._client().get_registered_model(self._name))  # Says so if the name is wrong.
        if (version := newest_in(stage, self._ask(self._versions))) is None:
            raise ModelRejected(
                f"no version is in that stage. If you use aliases, write models:/{self._name}@{PRODUCTION}; "
                "`heimdall model list` shows the versions"
            )
        return self.find(version=version)

    def metrics_of_version(self, version: str) -> dict[str, float]:
        """Return a version's training metrics. Raises the same errors as `find`."""
        model_version = self._ask(lambda: self._version(version))
        return self._ask(lambda: self._metrics(model_version.run_id, model_version.source))

    @contextmanager
    def download(self, record: VersionRecord, *, weights: bool = True) -> Iterator[Path]:
        """Download a version, and yield a temporary directory with its files; see `worker.rollout.version_files`.

        Args:
            weights: whether to download the weights that the model keeps in other files. Without them, it cannot run.

        Raises:
            ModelRejected: the version does not have exactly one ONNX file, or lacks its weights.
            Unavailable: the artifacts cannot be downloaded now.
        """
        with _temporary_folder() as directory:
            self.fetch(record, directory, weights=weights)
            yield directory

    def fetch(self, record: VersionRecord, directory: Path, *, weights: bool = True, room: Room = ANY_ROOM) -> None:
        """Download the files of one version into a directory, if the version fits into `room`; see `download`."""
        failing = f"the files of version {record.version} are not available"
        self._ask(lambda: self._fetch(record, directory, room, weights=weights), failing)

    @contextmanager
    def download_logged(self, source: str, *, weights: bool = True) -> Iterator[Path]:
        """Download an unregistered model (`runs:/RUN/PATH` or `models:/MODEL_ID`), and yield its directory."""

        def fetch() -> None:
            downloader = Downloader(self._client(), self._uri, "it", directory)
            downloader.model(source, weights=weights)
            downloader.own_contract(source)

        with _temporary_folder() as directory:
            self._ask(fetch, f"the files of {source} are not available")
            yield directory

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
        """Register a model file and any external weights as a new version, tagged with its digest and `tags`.

        Creates the registry if it is an SQLite file that does not exist.

        Args:
            alias: the alias to assign, such as `production`, or None to only register the version.

        Returns:
            The new version.

        Raises:
            ModelRejected: its external weights are not in its own folder.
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

    def _ask[ResultT](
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

    def _history(self) -> History:
        return History(self._client(), self._name)

    def _view(self) -> RegistryView:
        model = self._client().get_registered_model(self._name)
        parts = roles_of(model, self._versions, self._version)
        records = {version: self._find(version, alias) for alias, version in reversed(parts.items())}
        production = records.get(parts.get(PRODUCTION, ""))
        previous = production.tags.get(PREVIOUS_TAG) if production is not None else None
        # Always include the predecessor, because a worker may see production fail before the registry shows it.
        if previous is not None and previous not in records:
            previous_record = self._find_if_exists(previous)
            if previous_record is not None:
                records[previous] = previous_record
        ignored = tuple(passed_over(model, parts, records.get(parts.get(CANARY, ""))))
        return RegistryView(parts, records, model.tags.get(PAUSED_TAG), ignored)

    def _roles(self) -> dict[str, str]:
        return roles_of(self._client().get_registered_model(self._name), self._versions, self._version)

    def _version(self, version: str) -> Any:
        return self._client().get_model_version(self._name, version)

    def _versions(self) -> list[Any]:
        return list(all_pages(self._client().search_model_versions, f"name = '{self._name}'"))

    def _end_trial(self, version: str) -> None:
        """Take the roles of a trial from a production version, which would otherwise resume them once replaced."""
        roles = self._roles()
        if roles.get(PRODUCTION) != version:  # It only stands in for a version that failed or was refused.
            return
        for role in TRIAL_ROLES:
            if roles.get(role) == version:
                remove_alias(self._client(), self._name, version, role)
        for name in tags_of(self._version(version)).keys() & {*CANARY_TAGS, LAST_FAILURE_TAG}:
            remove_tag(self._client(), self._name, version, name)

    def _forget_ended_trials(self) -> None:
        """Remove the marks of aliases that have moved on, so that they count if they are given again."""
        aliases = self._client().get_registered_model(self._name).aliases
        for model_version, role in product(self._versions(), TRIAL_ROLES):
            if has_ended(model_version, role) and str(aliases.get(role)) != str(model_version.version):
                remove_tag(self._client(), self._name, str(model_version.version), ENDED_TAG.format(role=role))

    def _record_manifest(self, version: str, manifest: Manifest, contract: Path | None) -> None:
        read = partial(self._version, version)
        if contract is not None and MANIFEST_TAG not in (model_version := read()).tags:
            address = Uploader(self._client(), self._uri, self._name).contract(contract, model_version.run_id)
            manifest = manifest.model_copy(update={"contract_uri": address})
        try:
            if MANIFEST_TAG not in read().tags:  # Read again, because an upload takes long.
                self._client().set_model_version_tag(self._name, version, MANIFEST_TAG, manifest.model_dump_json())
        except load_mlflow().exceptions.MlflowException:
            if MANIFEST_TAG not in read().tags:  # A database refuses the second of two simultaneous inserts.
                raise

    def _of_alias(self, alias: str) -> str:
        if alias in ROLES and (version := self._roles().get(alias)) is not None:
            return version
        return str(self._client().get_model_version_by_alias(self._name, alias).version)

    def _find(self, version: str, alias: str) -> VersionRecord:
        return self._record(self._version(version), alias)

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
        tags = self._history().own_tags(model_version)
        manifest = manifest_in(tags)
        return VersionRecord(
            name=self._name,
            version=str(model_version.version),
            alias="",
            digest=manifest.digest if manifest else tags.get(DIGEST_TAG),
            source=model_version.source,
            run_id=model_version.run_id or None,
            created_ms=int(model_version.creation_timestamp),
            tags=tags,
        )

    def _metrics(self, run_id: str | None, source: str) -> dict[str, float]:
        """Return a model's metrics for display, or an empty dict if its MLflow run is deleted or unreadable."""
        metrics: dict[str, float] = {}
        with ignoring(NOT_READABLE):
            metrics = metrics_of(self._client(), run_id, source)
        # JSON has no NaN and no infinity.
        return {key: value for key, value in metrics.items() if math.isfinite(value)}

    def _fetch(self, record: VersionRecord, directory: Path, room: Room, *, weights: bool) -> None:
        downloader = Downloader(self._client(), self._uri, f"version {record.version}", directory, room)
        downloader.model(record.source, weights=weights)
        if record.manifest is not None and record.manifest.contract_uri is not None:
            downloader.contract(record.manifest.contract_uri)
        elif record.manifest is not None or record.digest is None:  # A manifest has the digest of the contract's file.
            downloader.own_contract(record.source, record.contract_digest)

    def _register(
        self, model: Path, contract: Path | None, alias: str | None, metrics: dict[str, float], tags: dict[str, str]
    ) -> str:
        from worker.rollout.onnx_file import structure_of  # noqa: PLC0415 - the service never imports onnx

        weights = structure_of(model).weights
        check_weights(str(model), model.parent, weights)
        check_storable(str(model), weights)
        with ignoring(ALREADY_THERE):
            self._client(creates=True).create_registered_model(self._name)
        files = model_files(model, weights) | ({CONTRACT_NAME: contract} if contract else {})
        run = Uploader(self._client(), self._uri, self._name).new_run(files, metrics, tags)
        tags = tags | {DIGEST_TAG: model_digest(model, weights)}
        created = self._client().create_model_version(self._name, run.artifact_uri, run.run_id, tags=tags)
        if alias is not None:
            self._client().set_registered_model_alias(self._name, alias, created.version)
        return str(created.version)


@contextmanager
def _temporary_folder() -> Iterator[Path]:
    """Yield a folder of the mode 0700. Windows cannot delete the weights of a model that is still loaded."""
    with tempfile.TemporaryDirectory(prefix="heimdall-model-", ignore_cleanup_errors=True) as name:
        yield Path(name)


def _shortened(reason: str) -> str:
    return reason if len(reason) <= _MAX_REASON else f"{reason[:_MAX_REASON]}…"
