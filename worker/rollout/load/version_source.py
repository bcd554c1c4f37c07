"""Download and load model versions, reusing any that are already loaded."""

import asyncio
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Final

import structlog

from heimdall.errors import HeimdallError, ModelRejected
from heimdall.inference.model.files import CONTRACT_NAME
from worker.rollout.load.model_cache import ModelCache
from worker.rollout.manifest import Manifest
from worker.rollout.plan import Rollout, VersionRecord, trial_started_ms
from worker.rollout.registry.process import RegistryProcess
from worker.rollout.version_files import hashing_once
from worker.rollout.versions import ModelVersion
from worker.runtime.child import end_all
from worker.runtime.errors import Unavailable

log = structlog.get_logger(__name__)

READY_S: Final = 90.0
"""Time in seconds for which a validated version stays loaded while it awaits promotion.

A promotion waits up to a minute for all workers to validate the version, so this time must be longer.
"""


class VersionSource:
    """Loads model versions, and remembers which versions were rejected.

    Args:
        registry: the model registry.
        load: validates and loads a version from its directory. Runs in a thread.
        complete: gives a version without a digest its contract; see `Completer.complete`. Runs in the same thread.

    Attributes:
        refusals: why each version could not be loaded at its last attempt, including faults that may pass.
    """

    def __init__(
        self,
        registry: RegistryProcess,
        cache: ModelCache,
        load: Callable[[Path, VersionRecord], ModelVersion],
        complete: Callable[[Path, VersionRecord, VersionRecord | None], Manifest],
    ) -> None:
        self.registry = registry
        self.cache = cache
        self.refusals: dict[str, str] = {}
        self._load = load
        self._complete = complete
        # Always the same thread: glibc keeps freed memory for each one, and `malloc_trim` does not return all of it.
        self._loader = ThreadPoolExecutor(1, "loader")
        self._refused: dict[tuple[str | None, ...], str] = {}  # Content → reason; retried only on command.
        self._prepared: ModelVersion | None = None
        self._prepared_at = 0.0
        self._closed = False

    def close(self) -> None:
        """Cancel the registry calls and validations in progress, and prevent new ones."""
        self._closed = True
        self.registry.close()
        end_all()

    def forget_refusals(self) -> None:
        """Forget which versions were rejected, so that the next request tries them again."""
        self._refused.clear()

    async def prepare(self, record: VersionRecord, current: Rollout[ModelVersion] | None) -> ModelVersion:
        """Preload a version that is about to serve, and keep it in memory until `release` is called."""
        self._prepared = await self.version(record, current)
        self._prepared_at = time.monotonic()
        return self._prepared

    def release(self, *, at_once: bool = True) -> None:
        """Unload the model version that was preloaded for a promotion.

        Unless `at_once` is set, the version is kept if it has been waiting for less than `READY_S` seconds.
        """
        if at_once or time.monotonic() - self._prepared_at > READY_S:
            self._prepared = None

    async def version(
        self, record: VersionRecord, current: Rollout[ModelVersion] | None, beside: ModelVersion | None = None
    ) -> ModelVersion:
        """Return the model version that a registry record describes, loading it if necessary.

        Args:
            beside: the production version whose contract it may inherit. By default, that is the current one.

        Raises:
            ModelRejected: the version fails validation, or has failed it before.
            Unavailable: it cannot be loaded now, and is tried again at the next call.
        """
        production = beside or (current.primary if current else None)
        try:
            version = self._find_loaded(record, current) or await self._load_new(record, production)
        except HeimdallError as error:
            self.refusals[record.version] = str(error)
            raise
        self.refusals.pop(record.version, None)
        return version

    async def _load_new(self, record: VersionRecord, production: ModelVersion | None) -> ModelVersion:
        if record.content in self._refused:
            raise ModelRejected(self._refused[record.content])
        serving = production.record if production else None
        started = time.monotonic()
        try:
            version = await asyncio.get_running_loop().run_in_executor(self._loader, self._fetch, record, serving)
        except ModelRejected as error:
            self._refused[record.content] = error.reason
            raise
        except OSError as error:  # A full disk, or too many open files: a fault of this machine, not of the version.
            raise Unavailable(f"version {record.version} cannot be loaded now: {error}") from error
        log.info("model.loaded", version=version.label, seconds=round(time.monotonic() - started, 3))
        if missing := version.missing_providers:
            session = version.model.session
            log.warning("model.provider_missing", version=version.label, missing=missing, error=session.start_error)
            if session.unused_options:
                reason = f"version {version.label} does not run on {', '.join(session.unused_options)}"
                log.warning("settings.ignored", variable="HEIMDALL_PROVIDER_OPTIONS", reason=reason)
        return version

    def _find_loaded(self, record: VersionRecord, current: Rollout[ModelVersion] | None) -> ModelVersion | None:
        """Return the model version that a registry record describes if it is already loaded, or else None.

        The returned version takes its role (production, canary or shadow) from `record`.
        """
        matches = [
            loaded
            for loaded in (*(current.versions if current else ()), self._prepared)
            if loaded is not None and loaded.record.content == record.content
        ]
        for loaded in matches:  # Reuse the object if only tags differ, since a new object would count as a swap.
            is_same_trial = trial_started_ms(loaded.record.tags) == trial_started_ms(record.tags)
            if is_same_trial and replace(loaded.record, tags=record.tags) == record:
                return loaded
        return replace(matches[0], record=record) if matches else None

    def _fetch(self, record: VersionRecord, serving: VersionRecord | None) -> ModelVersion:
        with hashing_once(), self.cache.turn(record, self._refuse_if_closed):
            if record.digest is None:  # Another process may have validated it in the meantime.
                record = replace(self.registry.find(version=record.version), alias=record.alias)
            if record.digest is None:
                return self._validate_first(record, serving)
            with self.cache.files(record) as directory:
                return self._validate(directory, record)

    def _validate_first(self, record: VersionRecord, serving: VersionRecord | None) -> ModelVersion:
        """Load a version that has no digest yet. It serves only once the registry records what was validated."""
        with self.cache.files(record) as directory:
            self._refuse_if_closed()
            manifest = self._complete(directory, record, serving)
            version = self._validate(directory, record.with_manifest(manifest))
            recorded = self._record(record, manifest, directory)
            if recorded.content == version.record.content:
                self.cache.keep(directory, recorded)
                return replace(version, record=recorded)
        with self.cache.files(recorded) as directory:  # Somebody else was first, and all must serve the same.
            return self._validate(directory, recorded)

    def _record(self, record: VersionRecord, manifest: Manifest, directory: Path) -> VersionRecord:
        contract = directory / CONTRACT_NAME if manifest.inherited_from else None
        try:
            return replace(self.registry.record_manifest(record.version, manifest, contract), alias=record.alias)
        except Unavailable as error:
            raise Unavailable(
                f"{error}. If workers may not write to MLflow, run `{record.register_command()}` as a user who may"
            ) from error

    def _validate(self, directory: Path, record: VersionRecord) -> ModelVersion:
        self._refuse_if_closed()
        try:
            return self._load(directory, record)
        except HeimdallError, OSError:
            raise
        except Exception as error:
            log.exception("model.load_failed", version=record.version)
            raise ModelRejected(
                f"loading failed unexpectedly ({type(error).__name__}: {error}); test the version with `heimdall "
                "model check`"
            ) from error

    def _refuse_if_closed(self) -> None:
        if self._closed:
            raise Unavailable("the worker is stopping: no more versions are loaded")
