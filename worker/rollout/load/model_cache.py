"""Keep model files and the last roll-out on disk, so that a worker can start while the registry is down.

Processes that share the folder download and validate each version once.

{directory}/{model name}/rollout.json
{directory}/{model name}/registry.json, see `worker.rollout.registry.fingerprint`
{directory}/{model name}/sha256-…/, see `worker.rollout.version_files`
{directory}/{model name}/turns.lock
"""

import fcntl
import hashlib
import os
import shutil
import time
import zlib
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import asdict
from pathlib import Path
from typing import IO, Final

import orjson
import structlog

from heimdall.inference.model.files import CONTRACT_NAME, file_digest
from heimdall.infra.whole_files import write_whole
from worker.rollout.plan import Rollout, VersionRecord, rollout_of
from worker.rollout.registry.process import RegistryProcess
from worker.rollout.room import DiskTooSmall
from worker.rollout.version_files import find_change
from worker.runtime.errors import Unavailable
from worker.runtime.folders import delete_unless_held, held_new_folder, holding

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
_SPARE_BYTES: Final = 1 << 30
"""Disk space for versions that no longer serve. The latest of them is kept whatever its size, for a rollback."""
_DOWNLOAD_PREFIX: Final = "download-"
_TURNS: Final = "turns.lock"
_TURN_S: Final = 180.0
"""Longest wait for another process that loads the same version. It may be frozen, and doing the work twice is safe."""
_TURN_POLL_S: Final = 0.05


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
    def turn(self, record: VersionRecord, while_waiting: Callable[[], None]) -> Iterator[None]:
        """Wait until no other process loads this version, and keep the others waiting until the block ends.

        Args:
            while_waiting: called repeatedly. It may raise an error to end the wait.
        """
        with ExitStack() as exits:
            with suppress(OSError):  # Then each process does the work itself.
                if self._home is not None:
                    self._home.mkdir(_PRIVATE, parents=True, exist_ok=True)
                    _wait_for_lock(exits.enter_context((self._home / _TURNS).open("ab")), record, while_waiting)
            yield

    @contextmanager
    def files(self, record: VersionRecord) -> Iterator[Path]:
        """Yield a directory with a version's files, downloading them unless they are cached.

        Raises:
            ModelRejected, Unavailable: see `Registry.download`.
            OSError: the disk does not accept the download.
        """
        with ExitStack() as exits:
            cached = self._cache_path(record)
            if cached is not None and _hold_if_intact(cached, record, exits):
                yield cached
                return
            directory = self._download_here(record, exits) or exits.enter_context(self._registry.download(record))
            yield directory
            self.keep(directory, record)

    def keep(self, directory: Path, record: VersionRecord) -> None:
        """Cache the validated files of a version, if it has a digest with which they can be verified later.

        The folder is renamed. A failure is only logged, because the version can still serve.
        """
        if (cached := self._cache_path(record)) is None or directory.parent != self._home:
            return
        try:
            if (directory / CONTRACT_NAME).exists():
                (directory / _CONTRACT_DIGEST).write_text(file_digest(directory / CONTRACT_NAME), "utf-8")
            directory.rename(cached)
        except OSError as error:
            if not os.path.isdir(cached):  # noqa: PTH112 - never raises. Another worker may have stored them.
                log.warning("model.not_kept", error=str(error)[:_SHOWN])

    def _download_here(self, record: VersionRecord, exits: ExitStack) -> Path | None:
        """Download a version onto the cache's own disk. Return None if there is no cache, or it has no room."""
        if self._home is None:
            return None
        try:
            with ExitStack() as attempt:
                self._home.mkdir(_PRIVATE, parents=True, exist_ok=True)
                directory = attempt.enter_context(held_new_folder(self._home, _DOWNLOAD_PREFIX))
                self._registry.fetch(record, directory)
                exits.push(attempt.pop_all())
        except (OSError, DiskTooSmall) as error:
            log.warning("model.not_kept", error=str(error)[:_SHOWN])
            return None
        return directory

    def remember(self, rollout: Rollout[VersionRecord]) -> None:
        """Save the current rollout. Cached files of other versions are deleted after a day, or if they are too large.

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
        for directory in filter(None, used):
            with suppress(OSError):  # A version's age counts from when it last served.
                os.utime(directory)
        unused = [directory for directory in self._home.glob("*/") if directory not in used]
        spare_bytes = 0
        for rank, directory in enumerate(sorted(unused, key=_age_s)):
            spare_bytes += _size(directory)
            if _age_s(directory) > _KEPT_S or (rank > 0 and spare_bytes > _SPARE_BYTES):
                delete_unless_held(directory)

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


def _wait_for_lock(file: IO[bytes], record: VersionRecord, while_waiting: Callable[[], None]) -> None:
    """Lock the byte of a file that stands for a version, or give up after `_TURN_S`."""
    deadline = time.monotonic() + _TURN_S
    while time.monotonic() < deadline:
        with suppress(BlockingIOError):
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, zlib.crc32(record.version.encode()))
            return
        while_waiting()
        time.sleep(_TURN_POLL_S)


def _hold_if_intact(directory: Path, record: VersionRecord, exits: ExitStack) -> bool:
    """Hold a cached version until `exits` closes, and return True. Delete it instead if it is damaged."""
    try:
        exits.enter_context(holding(directory))
    except OSError:  # Not cached, no permission, or a network drive that is gone.
        return False
    if _is_intact(directory, record):
        return True
    shutil.rmtree(directory, ignore_errors=True)  # Damaged on this disk, which is no fault of the version.
    return False


def _is_intact(directory: Path, record: VersionRecord) -> bool:
    """Return whether the cached model and contract exist and match their digests."""
    contract, digest_file = directory / CONTRACT_NAME, directory / _CONTRACT_DIGEST
    try:
        has_contract = contract.exists() or digest_file.exists()
        if has_contract and digest_file.read_bytes() != file_digest(contract).encode():
            return False
        return find_change(directory, record) is None
    except OSError:
        return False


def _size(directory: Path) -> int:
    """Return the bytes in a folder, or 0 if another worker is removing it."""
    try:
        return sum(path.stat().st_size for path in directory.rglob("*"))
    except OSError:
        return 0


def _age_s(path: Path) -> float:
    """Return the seconds since a path was modified, or 0 if unknown (another worker may have just removed it)."""
    try:
        return time.time() - path.stat().st_mtime
    except OSError:
        return 0.0
