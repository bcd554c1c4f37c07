"""Import and configure MLflow lazily, and translate its exceptions into the worker's exceptions."""

import gc
import logging
import os
import re
from collections.abc import Callable, Container, Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Any, Final

from heimdall.errors import ModelRejected
from heimdall.errors.message import BEFORE_ADVICE, Advised
from heimdall.wire.urls import parse_url
from worker.runtime.errors import Unavailable

NOT_THERE: Final = frozenset({"RESOURCE_DOES_NOT_EXIST", "INVALID_PARAMETER_VALUE"})
"""MLflow error codes that mean "not found"."""
NOT_READABLE: Final = NOT_THERE | {"PERMISSION_DENIED"}
ALREADY_THERE: Final = frozenset({"RESOURCE_ALREADY_EXISTS"})
_MAX_TEXT: Final = 300
_ALLOW_HOST: Final = (
    "add the host and port of HEIMDALL_MLFLOW_TRACKING_URI to the MLflow server's --allowed-hosts "
    "(MLFLOW_SERVER_ALLOWED_HOSTS)"
)
_REFUSED_LOGIN: Final = re.compile(r"error code 40[13]\b|\b40[13] Client Error|\b(UNAUTHENTICATED|PERMISSION_DENIED):")
"""How MLflow's client reports the statuses 401 and 403: for a plain body, for a download, and for a JSON error."""
_CHECK_CREDENTIALS: Final = (
    "check MLFLOW_TRACKING_USERNAME and MLFLOW_TRACKING_PASSWORD, or MLFLOW_TRACKING_TOKEN, and that user's permissions"
)
_REFUSES_CREDENTIALS: Final = f"MLflow or its proxy refuses the credentials: {_CHECK_CREDENTIALS}"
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
"""Default environment variables for MLflow's client.

With MLflow's own defaults, a refused connection is retried for four minutes. Large files would also bypass the server
and go directly to its artifact store, such as S3, which a worker may not be able to reach.
"""


@cache
def load_mlflow() -> Any:
    """Import and return MLflow. The import is deferred because it takes almost a second."""
    for key, value in _ENVIRONMENT.items():
        os.environ.setdefault(key, value)
    try:
        Path.home()
    except RuntimeError:  # The user id has no entry in the system. MLflow requires a home, even if it does not exist.
        os.environ["HOME"] = "/nonexistent"
    gc_was_enabled = gc.isenabled()
    gc.disable()  # Collections would take a tenth of the time and free nothing.
    try:
        import mlflow.artifacts  # noqa: PLC0415
        import mlflow.exceptions  # noqa: PLC0415
        import mlflow.tracking  # noqa: PLC0415
    finally:
        if gc_was_enabled:
            gc.enable()
    # Do not report that MLflow creates its tables.
    logging.getLogger("mlflow").setLevel(logging.WARNING)
    return mlflow


@contextmanager
def file_transfer() -> Iterator[None]:
    """Temporarily increase MLflow's process-wide HTTP timeout for a file upload or download.

    An MLflow server that proxies an artifact store, such as S3, responds only after it has copied the whole file.
    """
    load_mlflow()  # Sets the default.
    before = os.environ[_TIMEOUT]
    os.environ[_TIMEOUT] = str(max(int(before), _FILE_TIMEOUT_S))
    try:
        yield
    finally:
        os.environ[_TIMEOUT] = before


@contextmanager
def ignoring(codes: Container[str]) -> Iterator[None]:
    """Suppress MLflow's errors that have one of these codes."""
    try:
        yield
    except load_mlflow().exceptions.MlflowException as error:
        if error.error_code not in codes:
            raise


def is_forbidden(error: Exception) -> bool:
    """Return whether MLflow's server has refused a request for its credentials, or for their permissions."""
    is_mlflows = isinstance(error, load_mlflow().exceptions.MlflowException)
    return is_mlflows and _REFUSED_LOGIN.search(f"{getattr(error, 'error_code', '')}: {error}") is not None


def all_pages(search: Callable[..., Any], *arguments: Any) -> Iterator[Any]:
    """Yield all results of a paginated MLflow search."""
    page = search(*arguments)
    yield from page
    while page.token:
        page = search(*arguments, page_token=page.token)
        yield from page


def sqlite_file(uri: str) -> Path | None:
    """Return the database file of an SQLite registry, or None for any other registry."""
    if not uri.startswith("sqlite"):
        return None
    from sqlalchemy.engine import make_url  # noqa: PLC0415 - takes half a second; MLflow needs it for such a URI

    name = make_url(uri).database
    if not name or name == ":memory:" or name.startswith("file:"):  # In memory, or SQLite reads a URI of its own.
        return None
    return Path(name).absolute()


def translated(error: Exception, failing: str, uri: str) -> ModelRejected | Unavailable:
    """Convert an exception from MLflow or a storage library into `ModelRejected` or `Unavailable`.

    Args:
        failing: text with which the message of an `Unavailable` error begins.
        uri: the registry's tracking URI.
    """
    if not isinstance(error, load_mlflow().exceptions.MlflowException):
        return Unavailable(Advised(f"{failing}: {_brief(error)}", _remedy(error)))
    if error.error_code in NOT_THERE:
        advice = "`heimdall model list` shows the versions" if "Model Version" in error.message else ""
        return ModelRejected(Advised(f"the registry refuses: {_quoted(error.message)}", advice))
    return Unavailable(Advised(f"{failing}: {_brief(error)}", _server_remedy(error, uri)))


def _server_remedy(error: Any, uri: str) -> str:
    """Return the advice for an error of a request to MLflow's server, or else an empty string."""
    message = error.message
    if "Invalid Host header" in message:
        return _ALLOW_HOST
    if uri.startswith("http") and is_forbidden(error):
        return _REFUSES_CREDENTIALS
    # MLflow's client drops the status of a JSON answer.
    if isinstance(error, load_mlflow().exceptions.RestException) and "error_code" not in error.json:
        return f"this answer comes from a proxy, not from MLflow. If it refuses the credentials: {_CHECK_CREDENTIALS}"
    if not (message.startswith("API request to ") and uri.startswith("http")):
        return ""
    try:
        address = parse_url(uri).host_port_subcomponent
    except ValueError as fault:
        return f"the tracking URI {fault}"
    return f"check that MLflow runs at {address}, or correct HEIMDALL_MLFLOW_TRACKING_URI or --tracking-uri"


def _remedy(error: Exception) -> str:
    """Return the advice for an error caused by a missing package or credentials, or else an empty string."""
    if isinstance(error, ImportError | NameError):  # hdfs:// raises NameError for the missing module.
        return (
            "the client library for that artifact store is missing: install it (for s3://, install Heimdall's "
            "extra `s3`)"
        )
    if _REFUSED_LOGIN.search(str(error)):
        return _REFUSES_CREDENTIALS
    if "credential" in f"{type(error).__name__} {error}".lower():
        return (
            "the artifact store needs credentials: provide them on this machine, through its client's environment "
            "variables or configuration files"
        )
    return ""


def _brief(error: Exception) -> str:
    """Describe an exception's root cause. The exceptions that wrap it only repeat the URL."""
    cause: BaseException = error
    while (inner := cause.__cause__ or cause.__context__) is not None:
        cause = inner
    return f"{type(cause).__name__}: {_quoted(str(cause))[:_MAX_TEXT]}"


def _quoted(message: str) -> str:
    """Prepare a library's error message for inclusion in a worker error.

    The text is joined into one line. Any " - " is replaced, because a reader would take what follows for our advice.
    """
    return " ".join(message.split()).replace(BEFORE_ADVICE, ": ")
