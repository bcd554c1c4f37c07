"""Keep model files and the last roll-out on disk, so that a worker can start while the registry is down.

{directory}/{model name}/rollout.json
{directory}/{model name}/registry.json, see `worker.rollout.registry.fingerprint`
{directory}/{model name}/sha256-…/model.onnx, contract.json, contract.sha256, embedded.v1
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

from heimdall.inference.model.files import CONTRACT_NAME, file_digest
from heimdall.infra.whole_files import write_whole
from worker.rollout.plan import Rollout, VersionRecord, rollout_of
from worker.rollout.registry.process import RegistryProcess
from worker.rollout.version_files import find_change
from worker.runtime.errors import Unavailable

log = structlog.get_logger(__name__)

_ROLLOUT: Final = "rollout.json"
_FORMAT_VERSION: Final = 1
"""Format version of `rollout.json`. A file without the field `format_version` has version 1."""
_VIEW: Final = "registry.json"
_CONTRACT_DIGEST: Final = "contract.sha256"
"""File that stores the digest of a cached contract, since the registry may record only the model's."""
_SHOWN: Final = 300
_PRIVATE: Final = 0o700
_KEPT_S: Final = 86_400.0


def kept_view(directory: Path | None, name: str) -> Path | None:
    """Return the path of the cached registry snapshot, or None if there is no state directory."""
    home = _home(directory, name)
    return home / _VIEW if home else None


def _home(directory: Path | None, name: str) -> Path | None:
    return directory / name if directory else None


class ModelCache:
    """On-disk cache of model files, so that each version is downloaded only once.

    Args:
        directory: the state directory, or None to disable caching.
    """

    def __init__(self, registry: RegistryProcess, directory: Path | None, name: str) -> None:
        self._registry = registry
        self._home = _home(directory, name)

    @contextmanager
    def files(self, record: VersionRecord) -> Iterator[Path]:
        """Yield a directory with a version's files, downloading them unless they are cached.

        Raises:
            ModelRejected, Unavailable: see `Registry.download`.
            OSError: the disk does not accept the download.
        """
        cached = self._cache_path(record)
        if cached is not None and _exists(cached):
            if _is_intact(cached, record):
                yield cached
                return
            shutil.rmtree(cached, ignore_errors=True)  # Damaged on this disk, which is no fault of the version.
        with self._registry.download(record) as directory:
            yield directory
            self.keep(directory, record)

    def keep(self, directory: Path, record: VersionRecord) -> None:
        """Cache the validated files of a version, if it has a digest with which they can be verified later."""
        if (cached := self._cache_path(record)) is not None:
            self._copy(directory, cached)

    def remember(self, rollout: Rollout[VersionRecord]) -> None:
        """Save the current rollout. Cached files of other versions are deleted once they are a day old.

        Raises:
            OSError: the state directory is not writable.
        """
        if self._home is None:
            return
        self._home.mkdir(_PRIVATE, parents=True, exist_ok=True)
        document = asdict(rollout) | {"format_version": _FORMAT_VERSION}
        del document["expects_change"], document["split"]  # They are among the canary's tags.
        content = orjson.dumps(document)
        write_whole(self._home / _ROLLOUT, content, mode=0o600)
        used = {self._cache_path(record) for record in rollout.versions}
        for directory in self._home.iterdir():
            # Another worker that shares this disk may be about to load a new version.
            if directory.is_dir() and directory not in used and _age_s(directory) > _KEPT_S:
                shutil.rmtree(directory, ignore_errors=True)

    def confirm(self) -> None:
        """Update the saved rollout's timestamp, to record that it still matches the registry."""
        if self._home is not None:
            with suppress(OSError):  # Then it only seems older than it is.
                os.utime(self._home / _ROLLOUT)

    def confirmed_within(self, age_s: float) -> bool:
        """Return whether the saved rollout was confirmed against the registry in the last `age_s` seconds."""
        return self._home is not None and 0 < _age_s(self._home / _ROLLOUT) <= age_s

    def last_known(self) -> Rollout[VersionRecord]:
        """Return the most recently saved rollout. Its model files are verified later, when they are loaded.

        Raises:
            Unavailable: no readable rollout is saved.
        """
        if self._home is None:
            raise Unavailable("no model is cached, because HEIMDALL_STATE_DIR is not set")
        try:
            document = dict(orjson.loads((self._home / _ROLLOUT).read_bytes()))
            if (version := document.get("format_version", 1)) > _FORMAT_VERSION:
                raise Unavailable(
                    f"the cached models cannot be used: {self._home / _ROLLOUT} has format version {version}, from a "
                    f"later release. This release reads up to version {_FORMAT_VERSION}, so it needs the registry to "
                    "start"
                )
            canary, shadow = (
                VersionRecord(**part) if part else None for part in (document["canary"], document["shadow"])
            )
            return rollout_of(VersionRecord(**document["primary"]), canary, shadow, float(document["canary_weight"]))
        except (OSError, ValueError, TypeError, LookupError) as error:
            raise Unavailable(f"no cached model can be used: {type(error).__name__}: {error}") from error

    def _cache_path(self, record: VersionRecord) -> Path | None:
        if self._home is None or record.digest is None:
            return None
        # The digest does not cover a contract beside the model, so each version has its own directory.
        key = hashlib.sha256(" ".join(filter(None, record.content)).encode()).hexdigest()
        return self._home / f"sha256-{key}"

    @staticmethod
    def _copy(directory: Path, destination: Path) -> None:
        """Copy downloaded files into the cache. A failure is only logged, because the version can still serve."""
        staging = None
        try:
            destination.parent.mkdir(_PRIVATE, parents=True, exist_ok=True)
            staging = Path(tempfile.mkdtemp(dir=destination.parent))
            shutil.copytree(directory, staging, dirs_exist_ok=True)
            if (directory / CONTRACT_NAME).exists():
                (staging / _CONTRACT_DIGEST).write_text(file_digest(directory / CONTRACT_NAME), "utf-8")
            staging.rename(destination)
        except (OSError, shutil.Error) as error:
            if staging is not None:
                shutil.rmtree(staging, ignore_errors=True)
            if not _exists(destination):  # Otherwise another worker on this disk has stored them.
                first = error.args[0][0][2] if isinstance(error, shutil.Error) else str(error)
                log.warning("model.not_kept", error=first[:_SHOWN])


def _is_intact(directory: Path, record: VersionRecord) -> bool:
    """Return whether the cached model and contract exist and match their digests."""
    digest_file = directory / _CONTRACT_DIGEST  # Not written by earlier releases.
    try:
        if digest_file.exists() and digest_file.read_bytes() != file_digest(directory / CONTRACT_NAME).encode():
            return False
        return find_change(directory, record) is None
    except OSError:
        return False


def _exists(directory: Path) -> bool:
    """Return whether a directory exists and is accessible."""
    try:
        return directory.is_dir()
    except OSError:  # No permission, or a network drive that is gone.
        return False


def _age_s(path: Path) -> float:
    """Return the seconds since a path was modified, or 0 if unknown (another worker may have just removed it)."""
    try:
        return time.time() - path.stat().st_mtime
    except OSError:
        return 0.0
