"""Tests of the process supervisor, using real child processes that only sleep."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from types import SimpleNamespace
from unittest.mock import Mock

import psutil
import pytest

from tests.support.waiting import wait_until
from worker.operate.processes.supervisor import MAX_PAUSE_S, STEADY_S, Supervisor

PATIENCE_S = 60.0
PROGRAM = """
import os, signal, sys, time
from functools import partial

import structlog

from worker.operate.processes import supervisor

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
if "impatient" in sys.argv[1]:
    supervisor.STEADY_S = 0.2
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
    """A running supervisor, with the process ids that its children have printed, keyed by name."""

    process: subprocess.Popen[str]
    pids: dict[str, list[int]]

    def read(self) -> str:
        """Read the next line that a child prints, record its process id, and return its name."""
        name, pid = self.process.stdout.readline().split()
        self.pids.setdefault(name, []).append(int(pid))
        return name

    def until(self, *names: str) -> None:
        """Read output until each of the names has been printed again."""
        missing = list(names)
        while missing:
            name = self.read()
            if name in missing:
                missing.remove(name)


@contextmanager
def running(*workers: str) -> Iterator[Running]:
    """Run a supervisor with one worker process per name."""
    command = [sys.executable, "-c", PROGRAM, ",".join(workers)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as process:
        try:
            yield Running(process, {})
        finally:
            process.kill()


def until_gone(pids: list[int]) -> None:
    """Wait until all the processes have exited."""
    wait_until(lambda: not any(map(lives, pids)))


def lives(pid: int) -> bool:
    """Return whether a process is still running, allowing for it to exit during the check."""
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


def test_supervisor_survives_a_suspension_beyond_its_wait():
    """As after Ctrl-Z and `fg`. It then still restarts a worker that ends."""
    with running("impatient") as it:
        it.until("front", "impatient")
        for _ in range(3):
            it.process.send_signal(signal.SIGSTOP)
            time.sleep(0.3)
            it.process.send_signal(signal.SIGCONT)
            os.kill(it.pids["impatient"][-1], signal.SIGKILL)
            it.until("impatient")
        assert it.process.poll() is None


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_signal_stops_all_processes(number):
    """SIGTERM and SIGINT stop the workers and the HTTP front process, with exit code 0."""
    with running("one", "two") as it:
        it.until("front", "one", "two")
        it.process.send_signal(number)
        assert it.process.wait(PATIENCE_S) == 0
        until_gone([pid for pids in it.pids.values() for pid in pids])


def test_a_second_sigterm_changes_nothing():
    """The HTTP front process stays up while a worker drains, and no process is restarted."""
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
def test_dead_process_is_restarted(name):
    """A process is restarted each time it is killed, while the others keep running."""
    with running("one", "two") as it:
        it.until("front", "one", "two")
        for _ in range(3):
            os.kill(it.pids[name][-1], signal.SIGKILL)
            it.until(name)
        assert len(set(it.pids[name])) == 4
        assert psutil.pid_exists(it.pids["two"][0])
        it.process.terminate()
        assert it.process.wait(PATIENCE_S) == 0, "a death before the drain is no failure of the drain"


def test_crash_looping_process_is_restarted_with_backoff():
    """The restart delay grows to its maximum, survives 1,100 crashes, and resets after a stable run."""
    supervisor = Supervisor({"one": lambda: 1}, lambda: 0)
    (process,) = supervisor._workers
    pauses = []
    for _ in range(1100):
        process.started_at = time.monotonic()
        supervisor._on_end(process, 1)
        pauses.append(process.pause_s)
    assert pauses[:3] == [0.5, 1.0, 2.0]
    assert pauses[-1] == MAX_PAUSE_S
    process.started_at -= 2 * STEADY_S
    supervisor._on_end(process, 1)
    assert process.pause_s == pauses[0]


def test_failed_fork_is_retried(monkeypatch):
    """If the machine cannot create another process, the supervisor keeps running, and tries again after a pause."""
    clock = SimpleNamespace(monotonic=Mock(return_value=1000.0))
    fork = Mock(side_effect=[BlockingIOError("Resource temporarily unavailable"), 4242])
    monkeypatch.setattr("worker.operate.processes.supervisor.time", clock)
    monkeypatch.setattr(os, "fork", fork)
    supervisor = Supervisor({}, lambda: 0)

    supervisor._start_due()
    supervisor._start_due()
    assert (fork.call_count, supervisor._front.pid) == (1, 0), "no attempt before the pause has passed"

    assert supervisor._pause_s() == supervisor._front.pause_s
    clock.monotonic.return_value += supervisor._pause_s()
    supervisor._start_due()
    assert (fork.call_count, supervisor._front.pid) == (2, 4242)


def test_front_process_restart_is_delayed_during_a_drain():
    """If the HTTP front process dies while workers drain, it is restarted only after a delay.

    Forking in a tight loop would use up the time that workers have for their last jobs.
    """
    supervisor = Supervisor({}, lambda: 1)
    supervisor._stop()
    now = time.monotonic()
    supervisor._on_end(supervisor._front, 1)
    assert supervisor._front.due_at > now
    assert supervisor._code == 0


def test_worker_failure_during_the_drain_sets_the_exit_code():
    """The supervisor exits with code 1, as a single-process worker would."""
    with running("one", "bad") as it:
        it.until("front", "one", "bad")
        it.process.terminate()
        assert it.process.wait(PATIENCE_S) == 1


def test_invalid_setting_in_one_worker_stops_the_supervisor():
    """A worker that exits with code 2 is not restarted, because it would fail again."""
    with running("one", "refused") as it:
        assert it.process.wait(PATIENCE_S) == 2


def test_no_child_outlives_the_supervisor():
    """All children exit even if the supervisor is killed with SIGKILL."""
    with running("one", "slow") as it:
        it.until("front", "one", "slow")
        it.process.kill()
        until_gone([pid for pids in it.pids.values() for pid in pids])
