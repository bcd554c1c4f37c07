"""Find the local servers that the `heimdall up` command has started, by reading its state file.

The file is valid only while that command is running and holds a lock.
"""

import json
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

DIRECTORY_VARIABLE: Final = "HEIMDALL_UP_DIR"
STATE: Final = "state.json"
LOCK: Final = "lock"
URI_VARIABLES: Final = ["HEIMDALL_MLFLOW_TRACKING_URI", "MLFLOW_TRACKING_URI"]
NAME_VARIABLES: Final = ["HEIMDALL_MODEL_NAME", "MLFLOW_MODEL_NAME"]
"""As for a worker, the first that is set counts. A running `heimdall up` provides the first if the user has not."""

_BROKER: Final = "HEIMDALL_AMQP_URL"
_BROKER_OPTIONS: Final = ("--amqp-url", "--url", "--amqp")
_WORKER_ALIASES: Final = ("RABBITMQ_URL", "RABBITMQ_HOST")
"""Alternative environment variables for the broker's address.

Only workers accept them. They matter here because `heimdall doctor` reads a worker's settings.
"""


def directory() -> Path:
    """Return the folder in which `heimdall up` keeps its model registry, results, logs and state file."""
    if named := os.environ.get(DIRECTORY_VARIABLE, "").strip():
        return Path(named).expanduser().absolute()
    return Path(os.environ.get("XDG_DATA_HOME") or Path.home() / ".local/share").absolute() / "heimdall" / "up"


def running_variables() -> dict[str, str]:
    """Return the environment variables for reaching a running `heimdall up`, or an empty dict if none is ready."""
    try:
        folder = directory()
        variables = json.loads((folder / STATE).read_bytes())["variables"]
        return {str(name): str(value) for name, value in variables.items()} if _locked(folder / LOCK) else {}
    except OSError, RuntimeError, ValueError, LookupError, TypeError, AttributeError, ImportError:
        return {}


def defaults(arguments: Sequence[str], environment: Mapping[str, str]) -> dict[str, str]:
    """Return the connection settings of a running `heimdall up`, for the variables that the user has not set.

    The result is empty if the user names another broker, because its workers use a different Redis and registry.
    """
    variables = running_variables()
    named = _broker_named(arguments, environment)
    if named and named.rstrip("/") != variables.get(_BROKER, "").rstrip("/"):
        return {}
    return {name: value for name, value in variables.items() if not environment.get(name)}


def _broker_named(arguments: Sequence[str], environment: Mapping[str, str]) -> str | None:
    for argument, following in zip(arguments, [*arguments[1:], ""], strict=False):
        option, equals, value = argument.partition("=")
        if option in _BROKER_OPTIONS:
            return value if equals else following
    names = (_BROKER, *_WORKER_ALIASES) if "doctor" in arguments[:1] else (_BROKER,)
    return next((environment[name] for name in names if environment.get(name)), None)


def _locked(path: Path) -> bool:
    import fcntl  # noqa: PLC0415 - not on Windows, where `up` does not run

    with path.open() as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False
