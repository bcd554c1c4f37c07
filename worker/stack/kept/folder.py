"""Manage the format version of the `heimdall up` data folder, and the password of its servers.

| version | marker | password | RabbitMQ's data |
|---|---|---|---|
| 1 | none | none | found by a hash of its programs' path |
| 2 | `format.json` | random, or null if the folder began as version 1 | found by its version |
"""

import json
import secrets
from pathlib import Path
from typing import Final

from heimdall.support.whole_files import write_whole
from worker.stack.errors import LocalStackError

FORMAT_VERSION: Final = 2
MARKER: Final = "format.json"


def open_folder(data: Path) -> str | None:
    """Create or migrate a data folder, and return its servers' password, or None if they have no password.

    A folder of version 1 stays without a password, because the user's programs rely on the existing URLs.

    Raises:
        LocalStackError: a later release wrote the folder, or its marker is damaged.
    """
    data.mkdir(mode=0o700, exist_ok=True)
    marker = data / MARKER
    if not marker.exists():
        used = any(entry.is_dir() or entry.name == "mlflow.db" for entry in data.iterdir())
        password = None if used else secrets.token_hex(16)
        write_private(marker, json.dumps({"format_version": FORMAT_VERSION, "password": password}))
    try:
        stored = json.loads(marker.read_bytes())
        if stored["format_version"] > FORMAT_VERSION:
            raise LocalStackError(
                f"{data} has format version {stored['format_version']}, from a later release: upgrade Heimdall"
            )
        return None if stored["password"] is None else str(stored["password"])
    except (ValueError, LookupError, TypeError) as error:
        raise LocalStackError(
            f"{marker}, which holds the servers' password, is damaged. Restore it, or rename the folder {data} to "
            "start afresh, which loses the models, results, waiting jobs and dead letters"
        ) from error


def write_private(file: Path, text: str) -> None:
    """Write a file atomically, with read permission for its owner only."""
    write_whole(file, text.encode(), mode=0o600)
