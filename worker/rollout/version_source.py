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
from worker.child import end_all
from worker.errors import Unavailable
from worker.rollout.model_cache import ModelCache
from worker.rollout.plan import Rollout, VersionRecord, trial_started_ms
from worker.rollout.registry.process import RegistryProcess
from worker.rollout.versions import ModelVersion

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
    """

    def __init__(
        self, registry: RegistryProcess, cache: ModelCache, load: Callable[[Path, VersionRecord], ModelVersion]
    ) -> None:
        self.registry = registry
        self.cache = cache
        self._load = load
        # Always the same thread: glibc keeps freed memory for each one, and `malloc_trim` does not return all of it.
        self._loader = ThreadPoolExecutor(1, "loader")
        self._refused: dict[tuple[str, str | None], str] = {}  # Version → reason; retried only on command.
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

    async def version(self, record: VersionRecord, current: Rollout[ModelVersion] | None) -> ModelVersion:
        """Return the model version that a registry record describes, loading it if necessary.

        Raises:
            ModelRejected: the version fails validation, or has failed it before.
            Unavailable: it cannot be loaded now, and is tried again at the next call.
        """
        if (loaded := self._find_loaded(record, current)) is not None:
            return loaded
        key = (record.version, record.digest)
        if key in self._refused:
            raise ModelRejected(self._refused[key])
        started = time.monotonic()
        try:
            version = await asyncio.get_running_loop().run_in_executor(self._loader, self._fetch_and_load, record)
        except ModelRejected as error:
            self._refused[key] = error.reason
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
            if loaded is not None and (loaded.record.version, loaded.digest) == (record.version, record.digest)
        ]
        for loaded in matches:  # Reuse the object if only tags differ, since a new object would count as a swap.
            is_same_trial = trial_started_ms(loaded.record.tags) == trial_started_ms(record.tags)
            if is_same_trial and replace(loaded.record, tags=record.tags) == record:
                return loaded
        return replace(matches[0], record=record) if matches else None

    def _fetch_and_load(self, record: VersionRecord) -> ModelVersion:
        record.required_digest()  # Before the download: files out of reach would pass for an outage of the registry.
        with self.cache.files(record) as directory:
            if self._closed:
                raise Unavailable("the worker is stopping: no more versions are loaded")
            try:
                return self._load(directory, record)
            except (HeimdallError, OSError):
                raise
            except Exception as error:
                log.exception("model.load_failed", version=record.version)
                raise ModelRejected(
                    f"loading failed unexpectedly ({type(error).__name__}: {error}); test the version with `heimdall "
                    "model check`"
                ) from error
