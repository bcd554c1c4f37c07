"""Start worker processes, restart any that die, and drain them together at shutdown.

The workers are forked after the supervisor has imported everything, so they start within milliseconds and share the
libraries' memory. The supervisor has no threads and no event loop, because neither survives a fork.
"""

import gc
import os
import signal
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final

import structlog

from worker.runtime.child import die_with
from worker.runtime.errors import SettingRefused

log = structlog.get_logger(__name__)

Work = Callable[[], int]
"""Main function of a supervised process, which returns the exit code."""
MAX_PAUSE_S: Final = 30.0
STEADY_S: Final = 60.0
"""Uptime after which a process counts as stable, so that its restart backoff is reset."""
_PAUSE_S: Final = 0.5
_ENDING: Final = frozenset({signal.SIGTERM, signal.SIGINT})
_HANDLED: Final = _ENDING | {signal.SIGHUP, signal.SIGCHLD, signal.SIGALRM}
_SOONEST_S: Final = 1e-3
"""Shortest time of an alarm. Zero would cancel it."""


@dataclass(slots=True)
class _Process:
    """A supervised process.

    Attributes:
        pid: the process ID, or 0 while it is not running.
        due_at: earliest monotonic time of the next start.
        pause_s: the backoff before the last restart, or 0 if there has been none.
    """

    name: str
    work: Work
    pid: int = 0
    due_at: float = 0.0
    started_at: float = 0.0
    pause_s: float = 0.0


class Supervisor:
    """Supervises processes until all workers have ended.

    Args:
        workers: the main function of each worker, by name. Each must drain on SIGTERM. SIGHUP is forwarded to them.
        front: main function of the HTTP front end, which runs until the last worker has exited. It must ignore SIGTERM
            and SIGHUP.
    """

    def __init__(self, workers: Mapping[str, Work], front: Work) -> None:
        self._workers = [_Process(name, work) for name, work in workers.items()]
        self._front = _Process("front", front)
        self._stopping = False
        self._code = 0

    def run(self) -> int:
        """Run the processes until SIGTERM or SIGINT arrives, then wait for every worker to drain.

        Returns:
            The exit code: 0 after a drain, 1 if a worker failed during the drain, 2 if one refused a setting. Only the
            supervising process returns; the forked ones exit.
        """
        signal.pthread_sigmask(signal.SIG_BLOCK, _HANDLED)
        gc.collect()
        gc.freeze()  # Otherwise a garbage collection in a child copies every page it visits.
        while not self._stopping or any(worker.pid for worker in self._workers):
            self._start_due()
            # Not `sigtimedwait`: if this process is suspended beyond the timeout, CPython returns a random signal.
            signal.setitimer(signal.ITIMER_REAL, self._pause_s())
            self._on_signal(signal.sigwait(_HANDLED))
            self._reap()
        if self._front.pid:
            os.kill(self._front.pid, signal.SIGKILL)  # It has nothing to finish.
            os.waitpid(self._front.pid, 0)
        return self._code

    def _start_due(self) -> None:
        now = time.monotonic()
        for process in self._missing():
            if process.due_at <= now:
                self._start(process)

    def _missing(self) -> Iterator[_Process]:
        """Yield the processes that should be running but are not."""
        wanted = [self._front] if self._stopping else [self._front, *self._workers]
        return (process for process in wanted if not process.pid)

    def _pause_s(self) -> float:
        """Return the number of seconds until the next process start is due."""
        due = min((process.due_at for process in self._missing()), default=time.monotonic() + STEADY_S)
        return max(_SOONEST_S, due - time.monotonic())

    def _start(self, process: _Process) -> None:
        parent = os.getpid()
        process.started_at = time.monotonic()
        try:
            process.pid = os.fork()
        except OSError as error:  # No memory, or too many processes. An exception would end the others.
            self._postpone(process, error=str(error))
            return
        if not process.pid:
            die_with(parent)
            signal.pthread_sigmask(signal.SIG_UNBLOCK, _HANDLED)
            sys.exit(process.work())
        log.info("process.started", process=process.name, pid=process.pid)

    def _on_signal(self, number: int) -> None:
        if number in _ENDING:
            self._stop()
        elif number == signal.SIGHUP:
            self._signal_workers(signal.SIGHUP)

    def _stop(self) -> None:
        if not self._stopping:
            self._stopping = True
            self._signal_workers(signal.SIGTERM)

    def _signal_workers(self, number: signal.Signals) -> None:
        for worker in self._workers:
            if worker.pid:
                os.kill(worker.pid, number)

    def _reap(self) -> None:
        """Reap the child processes that have exited. As PID 1, this also reaps orphaned processes."""
        running = {process.pid: process for process in (self._front, *self._workers) if process.pid}
        while running:
            pid, status = os.waitpid(-1, os.WNOHANG)
            if not pid:
                return
            if (process := running.pop(pid, None)) is not None:
                process.pid = 0
                self._on_end(process, os.waitstatus_to_exitcode(status))

    def _on_end(self, process: _Process, code: int) -> None:
        """Handle a process's exit by scheduling a restart.

        If the process exited because of an invalid setting, a restart would fail too, so all processes stop instead.
        """
        if code == SettingRefused.exit_code:
            self._code = code
            self._stop()
        elif self._stopping and process is not self._front:
            if code != 0 and self._code == 0:
                self._code = 1
        else:
            self._postpone(process, code=code)

    @staticmethod
    def _postpone(process: _Process, **reason: int | str) -> None:
        """Schedule the next start of a process that has ended, or could not start."""
        now = time.monotonic()
        repeated = now - process.started_at <= STEADY_S
        process.pause_s = min(MAX_PAUSE_S, max(_PAUSE_S, 2 * process.pause_s)) if repeated else _PAUSE_S
        process.due_at = now + process.pause_s
        log.error("process.ended", process=process.name, **reason, pause_s=process.pause_s)
