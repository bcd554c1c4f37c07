"""Measure the CPU time of other processes, pin them to CPU cores, and pause the broker's clients."""

import os
import signal
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

import psutil

_REST_S: Final = 0.25
_AT_REST: Final = 0.05
"""CPU usage below which processes count as idle, in cores."""
_SCHEDULED: Final = 2
"""Linux's CPUCLOCK_SCHED clock type, as used by clock_getcpuclockid(3).

This clock counts the user and system time of all threads of a process, including threads that have exited.
"""


def cpu_s(pid: int) -> float:
    """CPU time used by a process, seconds; 0 if it has ended."""
    try:
        return time.clock_gettime((~pid << 3) | _SCHEDULED)
    except OSError:
        return 0.0


def tree(roots: Iterable[int]) -> list[int]:
    """Return the given processes and all their descendants."""
    found: list[int] = []
    for root in roots:
        with suppress(psutil.NoSuchProcess):
            found += [root, *(child.pid for child in psutil.Process(root).children(recursive=True))]
    return found


def named(name: str) -> list[int]:
    """Return the descendants of the current process that run the named program."""
    own = psutil.Process(os.getpid()).children(recursive=True)
    return [process.pid for process in own if process.name() == name]


class Meter:
    """Total CPU time of several processes since the meter was created.

    New processes count from their start. Processes that ended keep the value of their last reading.

    Args:
        roots: processes to measure, with their descendants.
    """

    def __init__(self, roots: Iterable[int]) -> None:
        self._roots = list(roots)
        self._pids = tree(self._roots)
        self._last = {pid: cpu_s(pid) for pid in self._pids}
        self._before = sum(self._last.values())

    def read(self, *, again: bool = False) -> float:
        """CPU seconds since the meter was created.

        Args:
            again: look for new processes, which scans the whole process table.
        """
        if again:
            self._pids = tree(self._roots)
        for pid in self._pids:
            self._last[pid] = max(self._last.get(pid, 0.0), cpu_s(pid))
        return sum(self._last.values()) - self._before


def await_rest(roots: Iterable[int], timeout_s: float) -> None:
    """Wait until these processes and their descendants are almost idle.

    Args:
        roots: the processes; returns after one interval if empty.
        timeout_s: time limit, seconds.
    """
    meter, ends = Meter(roots), time.monotonic() + timeout_s
    before = meter.read()
    while time.monotonic() < ends:
        time.sleep(_REST_S)
        now = meter.read(again=True)
        if now - before < _AT_REST * _REST_S:
            return
        before = now


@contextmanager
def confined(roots: Iterable[int], cores: Iterable[int]) -> Iterator[None]:
    """Pin the given processes and their descendants to certain cores for the duration of the `with` block."""
    pids, usual = tree(roots), os.sched_getaffinity(0)
    _allow(pids, set(cores))
    try:
        yield
    finally:
        _allow(pids, usual)


def _allow(pids: Iterable[int], cores: set[int]) -> None:
    for pid in pids:
        with suppress(psutil.NoSuchProcess):
            for thread in psutil.Process(pid).threads():
                with suppress(ProcessLookupError):
                    os.sched_setaffinity(thread.id, cores)


@contextmanager
def paused(roots: Iterable[int], port: int) -> Iterator[None]:
    """Pause each given process that is connected to `port`, for the duration of the `with` block.

    The block must be shorter than the heartbeat timeout of their connections.
    """
    stopped = [pid for pid in tree(roots) if _talks_to(pid, port)]
    for pid in stopped:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        for pid in stopped:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)


def _talks_to(pid: int, port: int) -> bool:
    try:
        connections = psutil.Process(pid).net_connections(kind="tcp")
    except psutil.Error:
        return False
    return any(c.raddr and c.raddr.port == port and c.status == psutil.CONN_ESTABLISHED for c in connections)
