"""Resolve a model version's source URI to its files, and check that the URI is safe.

Anyone with write access to the registry can set a version's source to any address. Files are therefore exchanged only
with the registry's own server and with object stores, because MLflow would send its credentials to any web server.
"""

import re
from collections.abc import Iterator
from contextlib import suppress
from operator import attrgetter
from pathlib import Path
from typing import Any, Final, NamedTuple
from urllib.parse import SplitResult, unquote, urlsplit
from urllib.request import url2pathname

from heimdall.errors import ModelRejected
from worker.rollout.registry.mlflow_library import NOT_READABLE, all_pages, ignoring, load_mlflow

_STORES: Final = frozenset({"abfs", "abfss", "b2", "dbfs", "gs", "hdfs", "r2", "s3", "viewfs", "wasb", "wasbs"})
_LOCAL: Final = frozenset({"", "file"})
_PORTS: Final = {"http": 80, "https": 443}
_PROXY: Final = "mlflow-artifacts"
"""URI scheme of artifacts proxied by an MLflow server. A URI without a host refers to the registry's server."""
_MAX_REFERENCES: Final = 4
_MODEL_ID: Final = re.compile(r"m-[0-9a-f]{32}")
_MODEL_FOLDER: Final = re.compile(rf"/models/(?P<id>{_MODEL_ID.pattern})/artifacts$")
_NO_LOGGED_MODELS: Final = frozenset({"ENDPOINT_NOT_FOUND"})
"""How a server of MLflow 2 answers a search for logged models."""
_PLAIN_NAME: Final = re.compile(r"[\w.-]+")


class ListedFile(NamedTuple):
    """A file in an artifact store. Its size is 0 if the store does not tell it."""

    name: str
    size: int


def source_files(client: Any, source: str, tracking_uri: str) -> dict[str, ListedFile]:
    """Return a version's files, keyed by URI. `source` may be a folder or the model file itself.

    MLflow 3 stores a logged model apart from the files that its run has logged under the same name. For `runs:/`, both
    are listed.

    Args:
        client: the MLflow client for the registry.

    Raises:
        ModelRejected: see `check_source`.
    """
    found: dict[str, ListedFile] = {}
    for address in _addresses(client, source.rstrip("/"), _MAX_REFERENCES):
        check_source(address, tracking_uri)
        files = _listed(address, tracking_uri)
        if not files and address.endswith(".onnx"):
            files = _single_file(address, tracking_uri, may_be_elsewhere=source.startswith("runs:"))
        found |= files
        if any(file.name.endswith(".onnx") for file in files.values()):
            break
    return found


def _listed(folder: str, tracking_uri: str) -> dict[str, ListedFile]:
    entries = load_mlflow().artifacts.list_artifacts(artifact_uri=folder, tracking_uri=tracking_uri)
    sizes = {str(entry.path).rsplit("/", 1)[-1]: entry.file_size or 0 for entry in entries if not entry.is_dir}
    return {f"{folder}/{name}": ListedFile(name, size) for name, size in sizes.items()}


def _single_file(address: str, tracking_uri: str, *, may_be_elsewhere: bool) -> dict[str, ListedFile]:
    """List one file. A file of a run may be among the run's own files, or among those of a model that it has logged."""
    folder, _, name = address.rpartition("/")
    if file := _listed(folder, tracking_uri).get(address):
        return {address: file}
    return {} if may_be_elsewhere else {address: ListedFile(name, 0)}  # Its download says what is wrong.


def companion_folders(client: Any, source: str) -> list[str]:
    """Return the folders in which MLflow puts the further files of a model.

    They are the graph's own folder, that of `log_model(extra_files=…)`, and that of `log_artifact` in the same run.
    """
    folder = source.rpartition("/")[0] if source.endswith(".onnx") else source.rstrip("/")
    model = _logged_model_of(client, folder) or _logged_model_at(client, folder)
    if model is None:
        return [folder, f"{folder}/extra_files"]
    folders = [model.artifact_location, f"{model.artifact_location}/extra_files"]
    with suppress(load_mlflow().exceptions.MlflowException):  # There may be no run.
        folders.append(f"{client.get_run(model.source_run_id).info.artifact_uri}/{model.name}")
    return folders


def _logged_model_at(client: Any, folder: str) -> Any:
    """Return the logged model whose files are in a folder, or None. A version's download URI is such a folder."""
    if named := _MODEL_FOLDER.search(folder):
        with ignoring(NOT_READABLE):
            if (model := client.get_logged_model(named["id"])).artifact_location.rstrip("/") == folder:
                return model
    return None


def local_path(address: str) -> Path | None:
    """Return the path that an address names on this machine, or None if it is elsewhere."""
    parts = urlsplit(address)
    if parts.scheme not in _LOCAL:
        return None
    return Path(url2pathname(parts.path) if parts.scheme else address)


def run_of(client: Any, source: str) -> str | None:
    """Return the ID of the run that logged `runs:/RUN/PATH` or `models:/MODEL_ID`, or None if there is no run."""
    scheme, _, path = source.partition(":/")
    name = path.strip("/").partition("/")[0]
    return name if scheme == "runs" else client.get_logged_model(name).source_run_id or None


def metrics_of(client: Any, run_id: str | None, source: str) -> dict[str, float]:
    """Return the latest metrics of the model at `source`.

    An MLflow run can log several checkpoints, but exposes only the last value of each metric. Metrics that belong to
    other checkpoints are therefore ignored.
    """
    run = client.get_run(run_id) if run_id else None
    metrics: dict[str, float] = dict(run.data.metrics) if run else {}
    if (model := _logged_model_of(client, source)) is None:
        return metrics
    for checkpoint in _logged_models(client, run.info) if run else ():
        for metric in checkpoint.metrics or ():
            metrics.pop(metric.key, None)
    model_metrics = sorted(model.metrics or (), key=attrgetter("step", "timestamp"))
    return metrics | {metric.key: metric.value for metric in model_metrics}


def _logged_model_of(client: Any, source: str) -> Any:
    """Return the MLflow 3 logged model that contains the files at a source URI, or None if there is none."""
    scheme, _, path = source.partition(":/")
    first, _, rest = path.strip("/").partition("/")
    if scheme == "models" and _MODEL_ID.fullmatch(first):
        return client.get_logged_model(first)
    if scheme != "runs":
        return None
    return next(_logged_models(client, client.get_run(first).info, rest.partition("/")[0]), None)


def _logged_models(client: Any, run: Any, name: str | None = None) -> Iterator[Any]:
    """Yield the models logged by an MLflow run, newest first, optionally filtered by name."""
    # MLflow sends each model with its whole metric history, so the server must filter, as far as its syntax allows.
    conditions = [f"source_run_id = '{run.run_id}'"]
    if name is not None and _PLAIN_NAME.fullmatch(name):
        conditions.append(f"name = '{name}'")
    with ignoring(_NO_LOGGED_MODELS):
        logged = all_pages(client.search_logged_models, [run.experiment_id], " AND ".join(conditions))
        yield from (model for model in logged if model.source_run_id == run.run_id and name in (None, model.name))


def _addresses(client: Any, source: str, references: int) -> Iterator[str]:
    """Resolve `runs:/` and `models:/` references, and yield the possible artifact URIs, most likely first.

    MLflow could resolve these itself, but would use its globally configured registry and follow them to any host.
    """
    scheme, _, path = source.partition(":/")
    if scheme not in {"runs", "models"} or not references:
        yield source
        return
    resolve = _run_addresses if scheme == "runs" else _model_addresses
    for target in resolve(client, path.lstrip("/")):
        yield from _addresses(client, target.rstrip("/"), references - 1)


def _run_addresses(client: Any, path: str) -> Iterator[str]:
    run_id, _, name = path.partition("/")
    run = client.get_run(run_id).info
    yield f"{run.artifact_uri.rstrip('/')}/{name}"
    # MLflow 3 keeps a logged model apart from its run.
    model_name, _, file = name.partition("/")
    for model in _logged_models(client, run, model_name):
        yield f"{model.artifact_location.rstrip('/')}/{file}"


def _model_addresses(client: Any, path: str) -> Iterator[str]:
    name, _, version = path.partition("/")
    if "@" in name:
        name, _, alias = name.partition("@")
        version = client.get_model_version_by_alias(name, alias).version
    if version:
        yield client.get_model_version_download_uri(name, version)
    else:
        yield client.get_logged_model(name).artifact_location


def check_source(source: str, tracking_uri: str) -> None:
    """Reject a source URI that has an unsupported scheme, points to a foreign web server, or contains `..`.

    Raises:
        ModelRejected: names the scheme or host, but not the whole address, which may contain a password.
    """
    check_server(source, tracking_uri)
    address = urlsplit(source)
    if ".." in unquote(address.path).replace("\\", "/").split("/"):
        raise ModelRejected("the model version's source is not allowed, because its path contains `..`")
    if address.scheme not in {*_STORES, *_LOCAL, *_PORTS, _PROXY}:
        raise ModelRejected(f"the model version's source has the unsupported URL scheme {address.scheme!r:.40}")


def check_server(source: str, tracking_uri: str) -> None:
    """Reject a source URI that points to any web server other than the registry's."""
    try:
        address, registry = urlsplit(source), urlsplit(tracking_uri)
        on_web = address.scheme in _PORTS or (address.scheme == _PROXY and address.netloc)
        if address.scheme == _PROXY:
            address = address._replace(scheme=registry.scheme)
        foreign = on_web and (registry.scheme not in _PORTS or _server(address) != _server(registry))
    except ValueError as error:
        raise ModelRejected("the model version's source is not a valid URL") from error
    if foreign:
        raise ModelRejected(
            f"the model version's source is on the host {address.hostname!r:.100}, but only the registry itself and "
            "object stores are allowed"
        )


def _server(address: SplitResult) -> tuple[str, str | None, int]:
    if "\\" in address.netloc:
        raise ValueError("HTTP clients take a backslash for the end of the host")
    return address.scheme, address.hostname, address.port or _PORTS[address.scheme]
