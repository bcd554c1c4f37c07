"""MLflow's library: import it, and translate its errors."""

import gc
import logging
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Any, Final

from heimdall.errors import ModelRejected
from worker.errors import Unavailable

NOT_THERE: Final = frozenset({"RESOURCE_DOES_NOT_EXIST", "INVALID_PARAMETER_VALUE"})
"""Codes of the errors for something that does not exist."""
_MAX_TEXT: Final = 300
_ALLOW_HOST: Final = (
    " - add the host and port of HEIMDALL_MLFLOW_TRACKING_URI to the MLflow server's --allowed-hosts "
    "(MLFLOW_SERVER_ALLOWED_HOSTS)"
)
_TIMEOUT: Final = "MLFLOW_HTTP_REQUEST_TIMEOUT"
_FILE_TIMEOUT_S: Final = 600
_ENVIRONMENT: Final = {
    "MLFLOW_HTTP_REQUEST_MAX_RETRIES": "1",
    _TIMEOUT: "5",
    "AWS_REQUEST_CHECKSUM_CALCULATION": "when_required",  # Some S3 stores refuse boto3's default checksums.
    "AWS_RESPONSE_CHECKSUM_VALIDATION": "when_required",
    "MLFLOW_ALLOW_FILE_STORE": "true",
    "MLFLOW_DISABLE_TELEMETRY": "true",
    "MLFLOW_ENABLE_ARTIFACTS_PROGRESS_BAR": "false",
    "MLFLOW_ENABLE_PROXY_MULTIPART_DOWNLOAD": "false",
    "MLFLOW_ENABLE_PROXY_MULTIPART_UPLOAD": "false",
    "MLFLOW_SUPPRESS_PRINTING_URL_TO_STDOUT": "true",
}
"""For MLflow's client. With its defaults, a refused connection takes four minutes, and large files do not go
through the server but directly to and from its store, such as S3, which a worker may not be able to reach."""


@cache
def load_mlflow() -> Any:
    """Import the library on first use, as this takes almost a second."""
    for key, value in _ENVIRONMENT.items():
        os.environ.setdefault(key, value)
    try:
        Path.home()
    except RuntimeError:  # The user id has no entry in the system. MLflow requires a home, even if it does not exist.
        os.environ["HOME"] = "/nonexistent"
    collects = gc.isenabled()
    gc.disable()  # Collections would take a tenth of the time and free nothing.
    try:
        import mlflow.artifacts  # noqa: PLC0415
        import mlflow.exceptions  # noqa: PLC0415
        import mlflow.tracking  # noqa: PLC0415
    finally:
        if collects:
            gc.enable()
    # Do not report that MLflow creates its tables.
    logging.getLogger("mlflow").setLevel(logging.WARNING)
    return mlflow


@contextmanager
def file_transfer() -> Iterator[None]:
    """Wait longer for responses, in the whole process.

    An MLflow server that keeps its files in another store, such as S3, responds only after it has copied a whole file
    from there, or to there.
    """
    load_mlflow()  # Sets the default.
    before = os.environ[_TIMEOUT]
    os.environ[_TIMEOUT] = str(max(int(before), _FILE_TIMEOUT_S))
    try:
        yield
    finally:
        os.environ[_TIMEOUT] = before


def all_pages(search: Callable[..., Any], *arguments: Any) -> Iterator[Any]:
    """Everything that a search of MLflow's client finds."""
    page = search(*arguments)
    yield from page
    while page.token:
        page = search(*arguments, page_token=page.token)
        yield from page


def sqlite_file(uri: str) -> Path | None:
    """The file of a registry in SQLite; None for any other registry."""
    if not uri.startswith("sqlite"):
        return None
    from sqlalchemy.engine import make_url  # noqa: PLC0415 - takes half a second; MLflow needs it for such a URI

    name = make_url(uri).database
    if not name or name == ":memory:" or name.startswith("file:"):  # In memory, or SQLite reads a URI of its own.
        return None
    return Path(name).absolute()


def translated(error: Exception, failing: str) -> ModelRejected | Unavailable:
    """The worker's error for one of MLflow, or of the client library of any tracking or artifact store.

    Args:
        failing: what the error means if the registry does not refuse.
    """
    if not isinstance(error, load_mlflow().exceptions.MlflowException):
        return Unavailable(f"{failing}: {_brief(error)}{_cure(error)}")
    if error.error_code in NOT_THERE:
        return ModelRejected(f"the registry refuses: {_quoted(error.message)}")
    return Unavailable(f"{failing}: {_brief(error)}{_ALLOW_HOST if 'Invalid Host header' in error.message else ''}")


def _cure(error: Exception) -> str:
    """Add what to install or grant, if the library's error does not say so."""
    if isinstance(error, ImportError | NameError):  # hdfs:// raises NameError for the missing module.
        return " - the client of that store is missing: install it beside MLflow (s3://: the extra s3)"
    if "credential" in f"{type(error).__name__} {error}".lower():
        return " - the artifact store needs credentials, here as environment variables or files of its client"
    return ""


def _brief(error: Exception) -> str:
    """Describe the innermost cause; the errors around it only repeat the address."""
    cause: BaseException = error
    while (inner := cause.__cause__ or cause.__context__) is not None:
        cause = inner
    return f"{type(cause).__name__}: {_quoted(str(cause))[:_MAX_TEXT]}"


def _quoted(message: str) -> str:
    """A library's message on one line, and without the dash that introduces a remedy in the worker's errors."""
    return " ".join(message.split()).replace(" - ", ": ")
