"""Access the registry through a child process.

MLflow's client takes a second to import and a hundred megabytes, blocks the interpreter for milliseconds at a time,
waits forever for a server that sends slowly, and raises exceptions of any library. In a child process, none of this
affects the worker, which kills the child if it does not respond in time. The worker detects changes of the registry
itself, and neither starts nor keeps a child while there are none.
"""

import json
import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict
from pathlib import Path
from subprocess import PIPE
from typing import IO, Any, Final

from heimdall.errors import ModelRejected
from worker.child import hold_back, killed_after
from worker.errors import Unavailable
from worker.rollout.plan import RegistryView, VersionRecord
from worker.rollout.registry.fingerprint import registry_stamp
from worker.rollout.registry.last_view import LastView, parse_view

_CHILD: Final = "worker.rollout.registry.child"
_MAX_TEXT: Final = 300
REST_S: Final = 10.0
"""Idle time after which the child is killed, seconds. The steps of a promotion follow each other more quickly."""
_START_S: Final = 300.0
"""Until the child has imported MLflow: seconds, but minutes for a niced process where others take all cores."""


class RegistryProcess:
    """Calls a `worker.rollout.registry.client.Registry` in a child process, which is restarted if it has died.

    Every call blocks for a limited time: run it in a thread. Calls run one at a time; `close` cancels a waiting one.

    Args:
        tracking_uri: of the MLflow server, or `sqlite:///…`.
        name: of the registered model.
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
        self._child: subprocess.Popen[bytes] | None = None
        self._words: IO[bytes] | None = None
        self._closed = False
        self._requested_at = 0.0
        self._last = LastView(kept)

    def view(self) -> RegistryView:
        """See `Registry.view`. The last view is returned again if the registry has not changed.

        Raises:
            ModelRejected, Unavailable: as there, or there was no response in time.
        """
        # Taken before the view, so that a change in between is seen next time.
        stamp = registry_stamp(self._settings["tracking_uri"], self._settings["name"])
        if (unchanged := self._last.at(stamp)) is not None:
            self._rest()
            return unchanged
        view = parse_view(self._ask("view", self._look_s))
        self._last.keep(stamp, view)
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

    def mark_failed(self, version: str, reason: str) -> None:
        """See `Registry.mark_failed`.

        Raises:
            ModelRejected, Unavailable: as there, or there was no response in time.
        """
        self._ask("mark_failed", self._look_s, version=version, reason=reason)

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
        if (child := self._child) is not None:  # `_rest` may remove it at the same time.
            child.kill()

    def _rest(self) -> None:
        """Kill a child that has been idle for `REST_S`."""
        with self._one_at_a_time:
            if self._child is not None and time.monotonic() - self._requested_at > REST_S:
                self._child.kill()
                _reap(self._child)
                self._child = None

    def _ask(self, call: str, limit_s: float, **arguments: Any) -> Any:
        with self._one_at_a_time:
            if self._closed:
                raise Unavailable("the worker is stopping: the registry is no longer queried")
            try:
                answer = self._converse({"call": call, "arguments": arguments}, limit_s)
            except OSError as error:  # Such as too many open files.
                raise Unavailable(f"the process that queries the registry cannot be started: {error}") from error
            self._requested_at = time.monotonic()
        if "rejected" in answer:
            raise ModelRejected(answer["rejected"])
        if "unavailable" in answer:
            raise Unavailable(answer["unavailable"])
        return answer["answer"]

    def _converse(self, question: dict[str, Any], limit_s: float) -> dict[str, Any]:
        child = self._started()
        assert child.stdin is not None
        with suppress(BrokenPipeError):
            child.stdin.write(json.dumps(question).encode() + b"\n")
            child.stdin.flush()
        answer: dict[str, Any] = json.loads(self._line(child, limit_s, "the registry did not answer"))
        return answer

    def _line(self, child: "subprocess.Popen[bytes]", limit_s: float, too_late: str) -> bytes:
        assert child.stdout is not None
        with killed_after(child, limit_s) as late:
            line = child.stdout.readline()
        if line.endswith(b"\n"):
            return line
        _reap(child)
        if late.is_set():
            raise Unavailable(f"{too_late} within {limit_s:g} s")
        raise Unavailable(f"the process that queries the registry ended: {self._last_words()}")

    def _started(self) -> "subprocess.Popen[bytes]":
        if self._child is not None and self._child.poll() is None:
            return self._child
        replaced = self._words is not None
        if self._child is not None:
            _reap(self._child)
        self._words = tempfile.TemporaryFile()  # noqa: SIM115 - lives as long as the child
        self._child = subprocess.Popen(  # noqa: S603 - our own interpreter and module
            [sys.executable, "-P", "-m", _CHILD], stdin=PIPE, stdout=PIPE, stderr=self._words
        )
        if self._closed:  # `close` may have come before there was a child to kill.
            self._child.kill()
        if replaced:  # Nothing serves yet that the first could hold up.
            hold_back(self._child.pid)
        assert self._child.stdin is not None
        with suppress(BrokenPipeError):
            self._child.stdin.write(json.dumps(self._settings | {"parent": os.getpid()}).encode() + b"\n")
            self._child.stdin.flush()
        self._line(self._child, _START_S, "the process that queries the registry did not start: is the CPU overloaded?")
        hold_back(self._child.pid)
        return self._child

    def _last_words(self) -> str:
        if self._words is None:
            return ""
        self._words.seek(0)
        return " ".join(self._words.read().decode(errors="replace").split())[-_MAX_TEXT:]


def _reap(child: "subprocess.Popen[bytes]") -> None:
    """Close the pipes of a child that has ended, and collect its exit code."""
    with suppress(BrokenPipeError):  # Closing sends what it has not read.
        child.__exit__(None, None, None)
