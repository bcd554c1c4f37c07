"""The registry's last view with its stamp, also on disk: MLflow's client is not needed until the registry changes."""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Any

import orjson

from worker.rollout.files import write_atomically
from worker.rollout.plan import RegistryView, VersionRecord


class LastView:
    """The last view of a registry, from this process or another one that uses the same file.

    Args:
        file: to keep it in; None = keep it in memory only.
    """

    def __init__(self, file: Path | None) -> None:
        self._file = file
        self._stamp: str | None = None
        self._view: RegistryView | None = None

    def at(self, stamp: str | None) -> RegistryView | None:
        """Return the view that was read at this fingerprint of the registry; None if it is not known."""
        if stamp is None:
            return None
        if stamp != self._stamp:
            self._read()
        return self._view if stamp == self._stamp else None

    def latest(self) -> RegistryView | None:
        """Return the last view, however old; None if there is none."""
        if self._view is None:
            self._read()
        return self._view

    def keep(self, stamp: str | None, view: RegistryView) -> None:
        """Replace the view. If the disk does not accept it, it is kept in memory."""
        self._stamp, self._view = stamp, view
        if self._file is not None and stamp is not None:
            with suppress(OSError):
                self._file.parent.mkdir(0o700, parents=True, exist_ok=True)
                write_atomically(self._file, orjson.dumps({"stamp": stamp, "view": asdict(view)}))

    def _read(self) -> None:
        if self._file is None:
            return
        with suppress(OSError, ValueError, TypeError, LookupError):  # None yet, or damaged.
            document = orjson.loads(self._file.read_bytes())
            view = parse_view(document["view"])
            if asdict(view) == document["view"]:  # Another release may not have read all fields.
                self._stamp, self._view = document["stamp"], view


def parse_view(document: Mapping[str, Any]) -> RegistryView:
    """Read a view that was written with `dataclasses.asdict`.

    Raises:
        TypeError, LookupError: it is none.
    """
    records = {version: VersionRecord(**record) for version, record in document["records"].items()}
    return RegistryView(document["aliases"], records, document["paused"])
