"""Access the registry through a child process.

MLflow's client takes a second to import and a hundred megabytes, blocks the interpreter for milliseconds at a time,
waits forever for a server that sends slowly, and raises exceptions of any library. In a child process, none of this
affects the worker, which kills the child if it does not respond in time. The worker detects changes of the registry
itself, and neither starts nor keeps a child while there are none.
"""

import shutil
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from pathlib import Path
from typing import Any, Final

from heimdall.errors import ModelRejected
from worker import child
from worker.errors import Unavailable
from worker.rollout.plan import RegistryView, VersionRecord
from worker.rollout.registry.client import Registry
from worker.rollout.registry.fingerprint import LastView, parse_view, registry_fingerprint

IDLE_S: Final = 10.0
"""Idle time after which the child is killed, seconds. The steps of a promotion follow each other more quickly."""


class RegistryProcess:
    """Calls a `worker.rollout.registry.client.Registry` in a child process, which is restarted if it has died.

    Every call blocks for a limited time: run it in a thread. Calls run one at a time; `close` cancels a waiting one.

    Args:
        tracking_uri: of the MLflow server, or `sqlite:///…`.
        look_s: time limit for reading the registry or marking a version, seconds.
        download_s: time limit for a download, seconds.
        kept: file for the last view, so that a start needs no child while the registry is unchanged; None = no file.
    """

    def __init__(
        self, tracking_uri: str, name: str, *, look_s: float, download_s: float, kept: Path | None = None
    ) -> None:
        self._settings = {"tracking_uri": tracking_uri, "name": name}
        self._look_s = look_s
        self._download_s = download_s
        self._one_at_a_time = threading.Lock()
        self._child: child.Child | None = None
        self._closed = False
        self._requested_at = 0.0
        self._last = LastView(kept)

    def view(self) -> RegistryView:
        """See `Registry.view`. The last view is returned again if the registry has not changed.

        Raises:
            ModelRejected, Unavailable: as there, or there was no response in time.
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
        """What the registry contained when it last answered; None if unknown. Does not ask it."""
        return self._last.latest()

    def find(self, version: str) -> VersionRecord:
        """See `Registry.find`.

        Raises:
            ModelRejected, Unavailable: as there, or there was no response in time.
        """
        return VersionRecord(**self._ask("find", self._look_s, version=version))

    def mark_failed(self, version: str, reason: str, at: str | None = None) -> None:
        """See `Registry.mark_failed`.

        Raises:
            ModelRejected, Unavailable: as there, or there was no response in time.
        """
        self._ask("mark_failed", self._look_s, version=version, reason=reason, at=at)

    def try_tagging(self, version: str) -> None:
        """See `Registry.try_tagging`. Raises like `mark_failed`."""
        self._ask("try_tagging", self._look_s, version=version)

    @contextmanager
    def download(self, record: VersionRecord) -> Iterator[Path]:
        """See `Registry.download`.

        Raises:
            ModelRejected, Unavailable: as there, or the download took too long.
        """
        directory = Path(tempfile.mkdtemp(prefix="heimdall-model-"))  # Made with the mode 0700.
        try:
            self._ask("fetch", self._download_s, record=asdict(record), directory=str(directory))
            yield directory
        finally:
            shutil.rmtree(directory, ignore_errors=True)

    def close(self) -> None:
        """Kill the child for good. A waiting call and all later ones raise `Unavailable`."""
        self._closed = True
        if (running := self._child) is not None:  # Another thread may remove it at the same time.
            running.kill()

    def _end_idle_child(self) -> None:
        with self._one_at_a_time:
            if self._child is not None and time.monotonic() - self._requested_at > IDLE_S:
                self._child.close()
                self._child = None

    def _ask(self, call: str, limit_s: float, **arguments: Any) -> Any:
        with self._one_at_a_time:
            if self._closed:
                raise Unavailable("the worker is stopping: the registry is no longer queried")
            try:
                answer = self._call(self._started(), call, limit_s, arguments)
            except OSError as error:  # Such as too many open files.
                raise Unavailable(f"the process that queries the registry cannot be started: {error}") from error
            self._requested_at = time.monotonic()
        if "rejected" in answer:
            raise ModelRejected(answer["rejected"])
        if "unavailable" in answer:
            raise Unavailable(answer["unavailable"])
        return answer["answer"]

    def _call(self, running: child.Child, call: str, limit_s: float, arguments: child.Line) -> child.Line:
        ended = running.run(self._settings | {"call": call, "arguments": arguments}, limit_s)
        if ended.timed_out:
            raise Unavailable(f"the registry did not answer within {limit_s:g} s")
        if ended.death is not None:
            raise Unavailable(f"the process that queries the registry ended: MLflow's client {ended.death}")
        return ended.lines[0]

    def _started(self) -> child.Child:
        if self._child is not None:
            if self._child.alive:
                return self._child
            self._child.close()
        self._child = running = child.start(Registry.__module__)
        if self._closed:  # `close` may have come before there was a child to kill.
            running.kill()
        self._call(running, "prepare", child.START_S, {})  # Importing MLflow does not count as the registry's time.
        return running
