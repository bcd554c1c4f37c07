"""Manage the format version of the `heimdall up` data folder, and its secrets.

| version | marker | secrets | RabbitMQ's data |
|---|---|---|---|
| 1 | none | none | found by a hash of its programs' path |
| 2 | `format.json` | a password, or null if the folder began as version 1 | found by its version |
| 3 | `format.json` | a password and a token | found by its version |
"""

import json
import secrets
from pathlib import Path
from typing import Any, Final, NamedTuple

from heimdall.infra.whole_files import write_whole
from heimdall_apps.stack.errors import LocalStackError
from heimdall_apps.web.access import new_token

FORMAT_VERSION: Final = 3
MARKER: Final = "format.json"


class Secrets(NamedTuple):
    """What protects an installation.

    Attributes:
        password: the password of RabbitMQ and Redis.
        token: the token of the gateway and the map.
        began_without_password: whether the servers' data is older than the password.
    """

    password: str
    token: str
    began_without_password: bool


def open_folder(data: Path) -> Secrets:
    """Create or migrate a data folder, and return its secrets.

    Raises:
        LocalStackError: a later release wrote the folder, or its marker is damaged.
    """
    data.mkdir(mode=0o700, exist_ok=True)
    marker = data / MARKER
    try:
        stored = json.loads(marker.read_bytes()) if marker.exists() else _unmarked(data)
        if stored["format_version"] > FORMAT_VERSION:
            raise LocalStackError(
                f"{data} has format version {stored['format_version']}, from a later release: upgrade Heimdall"
            )
        if stored["format_version"] == FORMAT_VERSION:
            return Secrets(str(stored["password"]), str(stored["token"]), bool(stored["began_without_password"]))
        password = stored["password"]
    except (ValueError, LookupError, TypeError) as error:
        raise LocalStackError(
            f"{marker}, which holds the servers' password, is damaged. Restore it, or rename the folder {data} to "
            "start afresh, which loses the models, results, waiting jobs and dead letters"
        ) from error
    made = Secrets(str(password or secrets.token_hex(16)), new_token(), began_without_password=password is None)
    write_private(marker, json.dumps({"format_version": FORMAT_VERSION, **made._asdict()}))
    return made


def _unmarked(data: Path) -> dict[str, Any]:
    """Return what the marker of version 2 would say of a folder that is new, or of version 1."""
    is_used = any(entry.is_dir() or entry.name == "mlflow.db" for entry in data.iterdir())
    return {"format_version": 2, "password": None if is_used else secrets.token_hex(16)}


def write_private(file: Path, text: str) -> None:
    """Write a file atomically, with read permission for its owner only."""
    write_whole(file, text.encode(), mode=0o600)


def keep_previous(log: Path) -> None:
    """Rename the last run's log, which may say why that run ended."""
    if log.exists():
        log.replace(log.with_suffix(".previous.log"))
