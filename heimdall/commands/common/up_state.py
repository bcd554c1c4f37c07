"""How commands find the user's running `heimdall up`: a state file, which counts only while `up` holds a lock."""

import json
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

DIRECTORY_VARIABLE: Final = "HEIMDALL_UP_DIR"
STATE: Final = "state.json"
LOCK: Final = "lock"

_BROKER: Final = "HEIMDALL_AMQP_URL"
_BROKER_OPTIONS: Final = ("--amqp-url", "--url", "--amqp")
_WORKER_ALIASES: Final = ("RABBITMQ_URL", "RABBITMQ_HOST")
"""These name a broker for `heimdall doctor` too, which reads the environment as a worker does."""


def directory() -> Path:
    """The folder in which `up` keeps its registry, results, logs and state."""
    if named := os.environ.get(DIRECTORY_VARIABLE, "").strip():
        return Path(named).expanduser().absolute()
    return Path(os.environ.get("XDG_DATA_HOME") or Path.home() / ".local/share").absolute() / "heimdall" / "up"


def running_variables() -> dict[str, str]:
    """The variables that lead to the user's `up`; none unless it is running and ready."""
    try:
        folder = directory()
        variables = json.loads((folder / STATE).read_bytes())["variables"]
        return {str(name): str(value) for name, value in variables.items()} if _locked(folder / LOCK) else {}
    except (OSError, RuntimeError, ValueError, LookupError, TypeError, AttributeError, ImportError):
        return {}


def defaults(arguments: Sequence[str], environment: Mapping[str, str]) -> dict[str, str]:
    """The variables of a running `up` that a command line and its environment leave unset.

    There are none if another broker is named: its workers have another Redis and another registry.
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
