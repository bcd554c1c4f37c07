"""Tests of each way in which a real child process can fail. The children import little, to start quickly."""

import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import psutil
import pytest

from tests.support.waiting import PATIENCE_S, wait_until
from worker.runtime import child
from worker.runtime.child import Child, ChildLimits, end_all, giving_way, run_child
from worker.runtime.errors import Unavailable

MIB = 1024 * 1024
LIMITS = ChildLimits(cpu_s=60.0, data_bytes=512 * MIB)
WORK = "import os, resource, signal, sys, time\ndef work(order, tell):\n    exec(order['code'])\n"
WAITS = "tell({'pid': os.getpid()}); signal.pause()"


@pytest.fixture(autouse=True)
def modules(tmp_path, monkeypatch):
    """Put a module `obedient` on the children's import path, which executes the code that it is sent."""
    (tmp_path / "obedient.py").write_text(WORK)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    return tmp_path


def run(code, limits=LIMITS, on_line=lambda _: None):
    """Execute code in a child."""
    return run_child("obedient", {"code": code}, limits, on_line)


def test_child_messages_are_unaffected_by_other_output():
    """Text that native libraries print to standard output does not corrupt the child's messages."""
    seen = []
    ended = run("os.write(1, b'native: '); tell({'n': 1}); print('more'); tell({'n': 2})", on_line=seen.append)
    assert (ended.lines, seen, ended.death) == ([{"n": 1}, {"n": 2}], ended.lines, None)


@pytest.mark.parametrize(
    ("code", "death"),
    [
        ("os.kill(os.getpid(), signal.SIGSEGV)", "crashes the process that runs it (SIGSEGV)"),
        ("import atexit; atexit.register(os.abort)", "crashes the process that runs it (SIGABRT)"),
        ("sys.exit('bad luck')", "ends its process with code 1: bad luck"),
        ("os._exit(0)", "ends its process without reporting a result"),
        (f"bytearray({1024 * MIB})", "needs more than 512 MiB of memory"),
    ],
)
def test_child_death_is_reported_with_its_earlier_messages(code, death):
    """The cause is reported even for a crash at exit, or for a premature exit with code 0."""
    ended = run(f"tell({{'n': 1}}); {code}")
    assert (ended.lines, ended.death) == ([{"n": 1}], death)


@pytest.mark.parametrize(
    ("code", "share", "death"), [("while True: pass", 1e-4, "within 0.1 s of CPU time"), (WAITS, 0.5, "within 0.2 s")]
)
def test_child_is_killed_at_its_time_limit(monkeypatch, code, share, death):
    """A busy loop hits the CPU time limit, and an endless wait hits the wall-clock limit."""
    monkeypatch.setattr(child, "_SHARE", share)
    before = psutil.Process().children()
    assert run(code, ChildLimits(0.1, LIMITS.data_bytes)).death == f"does not finish {death}"
    assert set(psutil.Process().children()) <= set(before)


def test_memory_that_is_taken_in_preparation_does_not_count_against_the_limit(modules):
    """The work has its whole limit beside it, and no more."""
    (modules / "prepared.py").write_text(f"{WORK}def prepare(order):\n    global held; held = bytes({600 * MIB})\n")
    ended = run_child("prepared", {"code": f"a = bytes({400 * MIB}); tell(order); bytes({200 * MIB})"}, LIMITS)
    assert (len(ended.lines), ended.death) == (1, "needs more than 512 MiB of memory")


def test_long_lived_child_can_get_a_memory_limit():
    """It holds for every request."""
    with closing(Child("obedient")) as limited:
        limited.limit_memory(256 * MIB)
        assert limited.run({"code": f"bytes({100 * MIB})"}, PATIENCE_S).death is None
        assert "MemoryError" in limited.run({"code": f"bytes({300 * MIB})"}, PATIENCE_S).death


def test_the_time_limit_begins_after_the_imports(modules, monkeypatch):
    """A child's time limit excludes its imports, which can be slow on a busy machine.

    Startup has a separate timeout, which raises `Unavailable`.
    """
    (modules / "stuck.py").write_text("import signal\nsignal.pause()\n")
    monkeypatch.setattr(child, "START_S", 0.2)
    with closing(Child("stuck")) as stuck, pytest.raises(Unavailable, match=r"did not start within 0\.2 s"):
        stuck.run({}, timeout_s=0.001)


@pytest.mark.parametrize("end", [lambda _: end_all(), lambda line: os.kill(line["pid"], signal.SIGTERM)])
def test_child_killed_from_outside_raises_unavailable(end):
    """A worker shutdown or an external SIGTERM is not blamed on the child's task."""
    with pytest.raises(Unavailable, match="was stopped from outside"):
        run(WAITS, on_line=end)


def test_child_runs_at_low_priority_while_jobs_are_served():
    """The child is niced, limited to one thread and writes no core dumps."""
    found = "[os.nice(0), resource.getrlimit(resource.RLIMIT_CORE), os.environ['OMP_NUM_THREADS']]"
    with giving_way(lambda: True):
        assert run(f"tell({{'found': {found}}})").lines == [{"found": [max(10, os.nice(0)), [0, 0], "1"]}]


def test_the_child_keeps_its_priority_until_jobs_are_served():
    """A child process runs at normal priority until the worker starts serving jobs.

    On a busy machine, a low-priority child would delay the worker's startup by minutes.
    """
    seen = []
    code = "import time\ntell({'nice': os.nice(0)})\nwhile os.nice(0) < 10: time.sleep(0.01)"
    with giving_way(lambda: bool(seen)):
        ended = run(code, on_line=seen.append)
    assert (ended.lines, ended.death) == ([{"nice": os.nice(0)}], None)


def test_child_process_handles_several_requests():
    """A child is reused until it is killed, which another thread may do."""
    with closing(Child("obedient")) as process, ThreadPoolExecutor(1) as thread:
        first, second = (process.run({"code": "tell({'pid': os.getpid()})"}, PATIENCE_S) for _ in range(2))
        assert (first, process.alive) == (second, True)
        with pytest.raises(Unavailable):
            process.run({"code": WAITS}, PATIENCE_S, on_line=lambda _: thread.submit(process.kill))
        assert not process.alive


def test_modules_in_the_working_directory_are_not_imported(tmp_path_factory, monkeypatch):
    """A user's files named worker.py or json.py must not shadow the real modules."""
    monkeypatch.chdir(tmp_path_factory.mktemp("project"))
    for name in ("worker", "client", "schemas", "json"):
        Path(f"{name}.py").write_text("raise SystemExit('the file of the user')")
    assert run("pass").death is None


def test_the_child_dies_with_its_parent():
    """No process is left if the worker is killed."""
    program = (
        "from worker.runtime.child import Child\n"
        f"Child('obedient').run({{'code': {WAITS!r}}}, 600, on_line=lambda line: print(line['pid'], flush=True))\n"
    )
    with subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE) as parent:
        orphan = psutil.Process(int(parent.stdout.readline()))
        parent.kill()

    def gone():
        try:
            return orphan.status() == psutil.STATUS_ZOMBIE
        except psutil.NoSuchProcess:
            return True

    wait_until(gone)
