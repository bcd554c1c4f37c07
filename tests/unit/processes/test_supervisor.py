"""Real processes that do nothing, under a real supervisor."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import psutil
import pytest

from tests.support.waiting import wait_until
from worker.processes.supervisor import MAX_PAUSE_S, STEADY_S, Supervisor

PATIENCE_S = 60.0
PROGRAM = """
import os, signal, sys, time
from functools import partial

import structlog

from worker.processes import supervisor

def tell(name, *_):
    os.write(1, f"{name} {os.getpid()}\\n".encode())

def work(name, code=0):
    if name == "front":
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
    elif name == "slow":  # To drain: it ends when it is told by another signal.
        signal.signal(signal.SIGTERM, partial(tell, "draining"))
        signal.signal(signal.SIGUSR1, lambda *_: sys.exit(0))
    else:
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(code))
    tell(name)
    while True:
        time.sleep(1)

def refuse():
    return 2

supervisor._PAUSE_S = 0.01
structlog.configure(logger_factory=structlog.PrintLoggerFactory(sys.stderr))
workers = {name: partial(work, name) for name in sys.argv[1].split(",")}
if "bad" in workers:
    workers["bad"] = partial(work, "bad", 1)
if "refused" in workers:
    workers["refused"] = refuse
code = supervisor.Supervisor(workers, partial(work, "front")).run()
tell("ended")
sys.exit(code)
"""


@dataclass
class Running:
    """A supervisor, and the pids that were printed, by name."""

    process: subprocess.Popen[str]
    pids: dict[str, list[int]]

    def read(self) -> str:
        """The next name that is printed."""
        name, pid = self.process.stdout.readline().split()
        self.pids.setdefault(name, []).append(int(pid))
        return name

    def until(self, *names: str) -> None:
        """Read until each of these was printed once more."""
        missing = list(names)
        while missing:
            name = self.read()
            if name in missing:
                missing.remove(name)


@contextmanager
def running(*workers: str) -> Iterator[Running]:
    """A supervisor of these."""
    command = [sys.executable, "-c", PROGRAM, ",".join(workers)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as process:
        try:
            yield Running(process, {})
        finally:
            process.kill()


def until_gone(pids: list[int]) -> None:
    """Wait for the end of processes."""
    wait_until(lambda: not any(map(lives, pids)))


def lives(pid: int) -> bool:
    """Whether a process has not ended. It may do so while it is being looked at."""
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_all_end_together(number):
    """With code 0, the front after the workers."""
    with running("one", "two") as it:
        it.until("front", "one", "two")
        it.process.send_signal(number)
        assert it.process.wait(PATIENCE_S) == 0
        until_gone([pid for pids in it.pids.values() for pid in pids])


def test_a_second_sigterm_changes_nothing():
    """The front answers while a worker drains, and none is started again."""
    with running("one", "slow") as it:
        it.until("front", "one", "slow")
        it.process.terminate()
        it.until("draining")
        it.process.terminate()
        until_gone(it.pids["one"])
        assert psutil.pid_exists(it.pids["front"][0])
        os.kill(it.pids["slow"][0], signal.SIGUSR1)
        assert it.process.wait(PATIENCE_S) == 0
        it.until("ended")
        assert {name: len(pids) for name, pids in it.pids.items()} == {
            "front": 1,
            "one": 1,
            "slow": 1,
            "draining": 1,
            "ended": 1,
        }


@pytest.mark.parametrize("name", ["one", "front"])
def test_one_that_dies_is_started_again(name):
    """Again and again, while the other goes on."""
    with running("one", "two") as it:
        it.until("front", "one", "two")
        for _ in range(3):
            os.kill(it.pids[name][-1], signal.SIGKILL)
            it.until(name)
        assert len(set(it.pids[name])) == 4
        assert psutil.pid_exists(it.pids["two"][0])
        it.process.terminate()
        assert it.process.wait(PATIENCE_S) == 0, "a death before the drain is no failure of the drain"


def test_one_that_always_dies_is_started_again_for_ever():
    """With pauses that grow to half a minute. It must not end the others after a thousand deaths, either."""
    those = Supervisor({"one": lambda: 1}, lambda: 0)
    (process,) = those._workers
    pauses = []
    for _ in range(1100):
        process.started_at = time.monotonic()
        those._on_end(process, 1)
        pauses.append(process.pause_s)
    assert pauses[:3] == [0.5, 1.0, 2.0]
    assert pauses[-1] == MAX_PAUSE_S
    process.started_at -= 2 * STEADY_S
    those._on_end(process, 1)
    assert process.pause_s == pauses[0]


def test_one_that_cannot_be_started_is_tried_again(monkeypatch):
    """A machine without memory for another process has those that run."""

    def fork():
        raise BlockingIOError("Resource temporarily unavailable")

    monkeypatch.setattr(os, "fork", fork)
    those = Supervisor({"one": lambda: 0}, lambda: 0)
    those._start_due()
    assert all(process.due_at > process.started_at > 0.0 for process in those._missing())


def test_a_front_that_dies_in_the_drain_is_not_started_again_at_once():
    """Forks without a pause would take the time that the workers have for their last jobs."""
    those = Supervisor({}, lambda: 1)
    those._stop()
    now = time.monotonic()
    those._on_end(those._front, 1)
    assert those._front.due_at > now
    assert those._code == 0


def test_a_worker_that_fails_in_the_drain_is_reported_by_the_exit_code():
    """As one process alone would end."""
    with running("one", "bad") as it:
        it.until("front", "one", "bad")
        it.process.terminate()
        assert it.process.wait(PATIENCE_S) == 1


def test_a_refused_setting_ends_all():
    """Started again, it would be refused again."""
    with running("one", "refused") as it:
        assert it.process.wait(PATIENCE_S) == 2


def test_none_outlives_the_supervisor():
    """However it ends."""
    with running("one", "slow") as it:
        it.until("front", "one", "slow")
        it.process.kill()
        until_gone([pid for pids in it.pids.values() for pid in pids])
