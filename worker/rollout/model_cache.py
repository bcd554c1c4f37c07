"""Keep model files and the last roll-out on disk, so that a worker can start while the registry is down.

{directory}/{model name}/rollout.json
{directory}/{model name}/registry.json, see `worker.rollout.registry.fingerprint`
{directory}/{model name}/sha256-…/model.onnx, contract.json, contract.sha256
"""

import hashlib
import os
import shutil
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict
from pathlib import Path
from typing import Final

import orjson
import structlog

from heimdall.model.files import CONTRACT_NAME, MODEL_NAME, file_digest
from heimdall.whole_files import write_whole
from worker.errors import Unavailable
from worker.rollout.plan import Rollout, VersionRecord
from worker.rollout.registry.process import RegistryProcess

log = structlog.get_logger(__name__)

_ROLLOUT: Final = "rollout.json"
_FORMAT_VERSION: Final = 1
"""Of `rollout.json`; one without the member `format_version` has version 1."""
_VIEW: Final = "registry.json"
_CONTRACT_DIGEST: Final = "contract.sha256"
"""The registry has only the digest of the model."""
_SHOWN: Final = 300
_PRIVATE: Final = 0o700
_KEPT_S: Final = 86_400.0


def kept_view(directory: Path | None, name: str) -> Path | None:
    """The file for the registry's last view, beside the models that a `ModelCache` keeps; None = keep nothing."""
    home = _home(directory, name)
    return home / _VIEW if home else None


def _home(directory: Path | None, name: str) -> Path | None:
    return directory / name if directory else None


class ModelCache:
    """Files of versions; each is downloaded once.

    Args:
        directory: to keep them in; None = keep nothing.
    """

    def __init__(self, registry: RegistryProcess, directory: Path | None, name: str) -> None:
        self._registry = registry
        self._home = _home(directory, name)

    @contextmanager
    def files(self, record: VersionRecord) -> Iterator[Path]:
        """Provide a directory with the files of a version, from disk or downloaded.

        Raises:
            ModelRejected, Unavailable: see `Registry.download`.
            OSError: the disk does not accept the download.
        """
        kept = self._place(record)
        if kept is not None and _exists(kept):
            if _holds(kept, record):
                yield kept
                return
            shutil.rmtree(kept, ignore_errors=True)  # Damaged on this disk, which is no fault of the version.
        with self._registry.download(record) as directory:
            yield directory
            if kept is not None:
                self._keep(directory, kept)

    def remember(self, rollout: Rollout[VersionRecord]) -> None:
        """Record the roll-out that serves, and delete the files of other versions after a day.

        Raises:
            OSError: the disk takes no files.
        """
        if self._home is None:
            return
        self._home.mkdir(_PRIVATE, parents=True, exist_ok=True)
        content = orjson.dumps(asdict(rollout) | {"format_version": _FORMAT_VERSION})
        write_whole(self._home / _ROLLOUT, content, mode=0o600)
        used = {self._place(record) for record in rollout.versions}
        for directory in self._home.iterdir():
            # Another worker that shares this disk may be about to load a new version.
            if directory.is_dir() and directory not in used and _age_s(directory) > _KEPT_S:
                shutil.rmtree(directory, ignore_errors=True)

    def confirm(self) -> None:
        """Record that the registry has just named the remembered roll-out."""
        if self._home is not None:
            with suppress(OSError):  # Then it only seems older than it is.
                os.utime(self._home / _ROLLOUT)

    def confirmed_within(self, age_s: float) -> bool:
        """Whether the registry named the remembered roll-out no longer ago than this."""
        return self._home is not None and 0 < _age_s(self._home / _ROLLOUT) <= age_s

    def last_known(self) -> Rollout[VersionRecord]:
        """The roll-out that served last. The digests of its files are checked when they are loaded.

        Raises:
            Unavailable: there is no record of one.
        """
        if self._home is None:
            raise Unavailable("no last-known roll-out is kept: HEIMDALL_STATE_DIR is not set")
        try:
            document = dict(orjson.loads((self._home / _ROLLOUT).read_bytes()))
            if (version := document.get("format_version", 1)) > _FORMAT_VERSION:
                raise Unavailable(
                    f"no last-known roll-out: {self._home / _ROLLOUT} has format version {version}, from a later "
                    f"release; this one reads up to {_FORMAT_VERSION}, and needs the registry to start"
                )
            canary, shadow = (
                VersionRecord(**part) if part else None for part in (document["canary"], document["shadow"])
            )
            return Rollout(VersionRecord(**document["primary"]), canary, float(document["canary_weight"]), shadow)
        except (OSError, ValueError, TypeError, LookupError) as error:
            raise Unavailable(f"no last-known roll-out: {type(error).__name__}: {error}") from error

    def _place(self, record: VersionRecord) -> Path | None:
        if self._home is None or record.digest is None:
            return None
        # The digest does not cover a contract beside the model, so each version has its own directory.
        key = hashlib.sha256(f"{record.version} {record.digest}".encode()).hexdigest()
        return self._home / f"sha256-{key}"

    @staticmethod
    def _keep(directory: Path, place: Path) -> None:
        """Keep files for the next start. If the disk does not accept them, the version serves all the same."""
        staging = None
        try:
            place.parent.mkdir(_PRIVATE, parents=True, exist_ok=True)
            staging = Path(tempfile.mkdtemp(dir=place.parent))
            shutil.copytree(directory, staging, dirs_exist_ok=True)
            if (directory / CONTRACT_NAME).exists():
                (staging / _CONTRACT_DIGEST).write_text(file_digest(directory / CONTRACT_NAME), "utf-8")
            staging.rename(place)
        except (OSError, shutil.Error) as error:
            if staging is not None:
                shutil.rmtree(staging, ignore_errors=True)
            if not _exists(place):  # Otherwise another worker on this disk has stored them.
                first = error.args[0][0][2] if isinstance(error, shutil.Error) else str(error)
                log.warning("model.not_kept", error=first[:_SHOWN])


def _holds(directory: Path, record: VersionRecord) -> bool:
    """Whether the model's file, and the contract beside it, exist and are undamaged."""
    noted = directory / _CONTRACT_DIGEST  # Not written by earlier releases.
    try:
        if noted.exists() and noted.read_bytes() != file_digest(directory / CONTRACT_NAME).encode():
            return False
        return file_digest(directory / MODEL_NAME) == record.digest
    except OSError:
        return False


def _exists(directory: Path) -> bool:
    """Whether a directory exists and may be looked at."""
    try:
        return directory.is_dir()
    except OSError:  # No permission, or a network drive that is gone.
        return False


def _age_s(path: Path) -> float:
    """Seconds since the last modification; 0 if unknown, as when another worker on this disk has just removed it."""
    try:
        return time.time() - path.stat().st_mtime
    except OSError:
        return 0.0
