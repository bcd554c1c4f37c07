"""Access the registry through a child process.

MLflow's client takes a second to import and a hundred megabytes, blocks the interpreter for milliseconds at a time,
waits forever for a server that sends slowly, and leaks exceptions from its dependencies. In a child process, none of
this affects the worker, which kills the child if it does not respond in time. The worker detects registry changes
without MLflow, so no child runs while the registry is unchanged.
"""

import math
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from pathlib import Path
from typing import Any, Final

from heimdall.errors import ModelRejected
from heimdall.errors.message import Advised
from worker.rollout.manifest import Manifest
from worker.rollout.plan import RegistryView, VersionRecord
from worker.rollout.registry import calls
from worker.rollout.registry.fingerprint import LastView, parse_view, registry_fingerprint
from worker.rollout.room import DiskTooSmall, Room
from worker.runtime import child
from worker.runtime.errors import Unavailable
from worker.runtime.memory import free_bytes

IDLE_S: Final = 10.0
"""Idle time in seconds after which the child process is killed.

The time is long enough for one child to handle all steps of a promotion.
"""
_CLIENT_BYTES: Final = 1 << 30
"""The memory that the child may use beyond a model's limit, for MLflow, an object store's client and their threads."""
_ERRORS: Final = {"rejected": ModelRejected, "disk_too_small": DiskTooSmall, "unavailable": Unavailable}
"""The error that each key of a child's answer stands for."""


class RegistryProcess:
    """Calls a `worker.rollout.registry.client.Registry` in a child process, which is restarted if it has died.

    Every call blocks for a limited time: run it in a thread. Calls run one at a time, except for `metrics`.
    `close` cancels a waiting one.

    Args:
        tracking_uri: URL of the MLflow server, or `sqlite:///…`.
        look_s: timeout in seconds for reading the registry or tagging a version.
        download_s: timeout in seconds for a download.
        kept: optional cache file for the last snapshot. With it, a restart needs no child if the registry is unchanged.
        model_bytes: the memory limit for validating a version. It also limits the child, which parses the graph.
    """

    def __init__(  # noqa: PLR0913 - one argument per setting
        self,
        tracking_uri: str,
        name: str,
        *,
        look_s: float,
        download_s: float,
        kept: Path | None = None,
        model_bytes: int | None = None,
    ) -> None:
        self._model_bytes = model_bytes
        self._settings = {"tracking_uri": tracking_uri, "name": name}
        self._look_s = look_s
        self._download_s = download_s
        self._lock = threading.Lock()
        self._child: child.Child | None = None
        self._borrowed: child.Child | None = None  # The child that is reading metrics.
        self._closed = False
        self._requested_at = 0.0
        self._last = LastView(kept)

    def view(self) -> RegistryView:
        """Return a snapshot of the registry, reusing the cached snapshot if nothing has changed. See also `metrics`.

        Raises:
            ModelRejected, Unavailable: the `Registry` method of the same name failed or timed out.
        """
        # Taken before the view, so that a change in between is seen next time.
        fingerprint = registry_fingerprint(self._settings["tracking_uri"], self._settings["name"])
        if (unchanged := self._last.at(fingerprint)) is not None:
            self._end_idle_child()
            return unchanged
        view = parse_view(self._ask("view", self._look_s))
        self._last.keep(fingerprint, view)
        return view

    def last_view(self) -> RegistryView | None:
        """Return the cached snapshot without contacting the registry, or None if there is none."""
        return self._last.latest()

    def metrics(self) -> dict[str, dict[str, float]]:
        """Return the training metrics of each version in the cached snapshot. Call it from one thread at a time.

        They are read once for each snapshot. No other call waits for this: it starts another child instead.

        Raises:
            ModelRejected, Unavailable: `Registry.metrics_of_version` failed or timed out.
        """
        if (view := self._last.lacking_metrics()) is None:
            cached = self._last.latest()
            return {version: record.metrics for version, record in cached.records.items()} if cached else {}
        with _translating_os_errors(), self._borrowing_child() as running:
            answer = self._call(running, "metrics", self._look_s, {"versions": list(view.records)})
        metrics: dict[str, dict[str, float]] = _unpacked(answer)
        self._last.add_metrics(view, metrics)
        return metrics

    def find(self, version: str) -> VersionRecord:
        """Return the record of a model version.

        Raises:
            ModelRejected, Unavailable: the `Registry` method of the same name failed or timed out.
        """
        return VersionRecord(**self._ask("find", self._look_s, version=version))

    def mark_failed(self, version: str, reason: str, at: str | None = None) -> None:
        """Tag a version as rolled back.

        Raises:
            ModelRejected, Unavailable: the `Registry` method of the same name failed or timed out.
        """
        self._ask("mark_failed", self._look_s, version=version, reason=reason, at=at)

    def note_loaded(self, version: str) -> None:
        """Record that a version is the latest to serve as production. Raises the same errors as `mark_failed`."""
        self._ask("note_loaded", self._look_s, version=version)

    def last_served(self, besides: str) -> VersionRecord | None:
        """Return the version that served last and has not failed, other than `besides`. Raises as `find` does."""
        record = self._ask("last_served", self._look_s, besides=besides)
        return VersionRecord(**record) if record else None

    def allows_inheritance(self) -> bool:
        """Return whether versions may take the serving version's contract. Raises the same errors as `view`."""
        return bool(self._ask("allows_inheritance", self._look_s))

    def record_manifest(self, version: str, manifest: Manifest, contract: Path | None) -> VersionRecord:
        """Record a version's manifest unless it has one, and return its record. Raises as `mark_failed` does."""
        arguments = {"version": version, "manifest": manifest.model_dump(), "contract": contract and str(contract)}
        return VersionRecord(**self._ask("record_manifest", self._download_s, **arguments))

    def try_tagging(self, version: str) -> None:
        """Check that the user may set tags on a version. Raises the same errors as `mark_failed`."""
        self._ask("try_tagging", self._look_s, version=version)

    def try_storing(self, version: str) -> None:
        """Check that the user may store a contract in a version's run. Raises the same errors as `mark_failed`."""
        self._ask("try_storing", self._look_s, version=version)

    @contextmanager
    def download(self, record: VersionRecord) -> Iterator[Path]:
        """Download a version's files, and yield the temporary directory that holds them.

        Raises:
            ModelRejected, Unavailable: `Registry.fetch` failed or timed out.
        """
        with tempfile.TemporaryDirectory(prefix="heimdall-model-", ignore_cleanup_errors=True) as name:
            self.fetch(record, Path(name))
            yield Path(name)

    def fetch(self, record: VersionRecord, directory: Path) -> None:
        """Download a version's files into a folder, unless it cannot fit into memory. Raises as `download` does."""
        room = Room(self._model_bytes or math.inf, free_bytes())
        self._ask("fetch", self._download_s, record=asdict(record), directory=str(directory), room=asdict(room))

    def close(self) -> None:
        """Kill the child permanently. Any call in progress and all later calls raise `Unavailable`."""
        self._closed = True
        for running in (self._child, self._borrowed):  # Another thread may move or remove them at the same time.
            if running is not None:
                running.kill()

    def _end_idle_child(self) -> None:
        with self._lock:
            if self._child is not None and time.monotonic() - self._requested_at > IDLE_S:
                self._child.close()
                self._child = None

    def _ask(self, call: str, limit_s: float, **arguments: Any) -> Any:
        with self._lock, _translating_os_errors():
            answer = self._call(self._ensure_child(), call, limit_s, arguments)
            self._requested_at = time.monotonic()
        return _unpacked(answer)

    @contextmanager
    def _borrowing_child(self) -> Iterator[child.Child]:
        """Take the child away from the other calls. Afterwards, give it back unless they have started another."""
        with self._lock:  # A call that waits here for a new child would have had to start it too.
            self._borrowed = running = self._ensure_child()
            self._child = None
        try:
            yield running
        finally:
            self._give_back(running)

    def _give_back(self, running: child.Child) -> None:
        with self._lock:
            if self._child is None:
                self._child = running
            else:
                running.close()
            self._borrowed = None

    def _refuse_if_closed(self) -> None:
        if self._closed:
            raise Unavailable("the worker is stopping: the registry is no longer queried")

    def _call(self, running: child.Child, call: str, limit_s: float, arguments: child.Line) -> child.Line:
        ended = running.run(self._settings | {"call": call, "arguments": arguments}, limit_s)
        if ended.timed_out:
            raise Unavailable(f"the registry did not answer within {limit_s:g} s")
        if ended.death is not None:
            raise Unavailable(f"the process that queries the registry ended: MLflow's client {ended.death}")
        return ended.lines[0]

    def _ensure_child(self) -> child.Child:
        self._refuse_if_closed()
        if self._child is not None:
            if self._child.alive:
                return self._child
            self._child.close()
        self._child = running = child.start(calls.__name__)
        if self._closed:  # `close` may have come before there was a child to kill.
            running.kill()
        if self._model_bytes is not None:
            running.limit_memory(self._model_bytes + _CLIENT_BYTES)
        self._call(running, "prepare", child.START_S, {})  # Importing MLflow does not count as the registry's time.
        return running


@contextmanager
def _translating_os_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:  # Such as too many open files.
        raise Unavailable(f"the process that queries the registry cannot be started: {error}") from error


def _unpacked(answer: child.Line) -> Any:
    """Return the result that a child has sent, or raise its error."""
    for kind, error in _ERRORS.items():
        if kind in answer:
            raise error(Advised(answer[kind], answer["advice"]))
    return answer["answer"]
