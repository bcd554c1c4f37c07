"""Tests for measuring CPU time and steady-state throughput."""

import os
import subprocess
import sys

import numpy as np
import pytest

from bench.drain import _steady
from bench.processes import Meter, await_rest, confined, cpu_s, paused, tree
from bench.traffic.requests import Drained

BUSY = (
    "import time, subprocess, sys\nwhile time.process_time() < 0.2: pass\nprint('done', flush=True)\nsys.stdin.read()"
)


def test_cpu_time_of_a_child_process_is_measured() -> None:
    """A child's CPU time can be read while it runs, and reads as 0 after it has exited."""
    with subprocess.Popen([sys.executable, "-c", BUSY], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        meter = Meter([child.pid])
        assert child.stdout is not None
        child.stdout.readline()
        assert 0.2 <= cpu_s(child.pid) < 5.0
        used = meter.read()
        assert 0.1 <= used <= cpu_s(child.pid)
        child.communicate()
    assert cpu_s(child.pid) == 0.0
    assert meter.read() == used


def test_process_tree_includes_child_processes() -> None:
    """The process tree contains a process and its child, and is empty after both have exited."""
    child = "import sys; print(1, flush=True); sys.stdin.read()"
    script = f"import subprocess, sys; subprocess.run([sys.executable, '-c', {child!r}])"
    with subprocess.Popen([sys.executable, "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        assert parent.stdout is not None
        parent.stdout.readline()
        assert len(tree([parent.pid])) == 2
        parent.communicate()
    assert tree([parent.pid]) == []


def test_process_not_connected_to_the_port_is_not_paused() -> None:
    """A process without a connection to the port is not paused."""
    with subprocess.Popen([sys.executable, "-c", BUSY], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        with paused([child.pid], 1):
            assert child.stdout is not None
            assert child.stdout.readline() == b"done\n"
        child.communicate()


def test_cpu_affinity_is_restored_after_the_with_block() -> None:
    """A process pinned to one core can use all cores again when the `confined` block ends."""
    cores = os.sched_getaffinity(0)
    with subprocess.Popen([sys.executable, "-c", "import sys; sys.stdin.read()"], stdin=subprocess.PIPE) as child:
        with confined([child.pid], [max(cores)]):
            assert os.sched_getaffinity(child.pid) == {max(cores)}
        assert os.sched_getaffinity(child.pid) == cores


def test_await_rest_waits_until_processes_are_idle_or_the_timeout_expires() -> None:
    """`await_rest` waits for a busy process up to the timeout, and returns at once if given no processes."""
    begun = "print(1, flush=True)\n"
    with subprocess.Popen([sys.executable, "-c", begun + BUSY], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        assert child.stdout is not None
        child.stdout.readline()
        await_rest([child.pid], 30.0)
        assert cpu_s(child.pid) >= 0.2
        child.communicate()
    with subprocess.Popen([sys.executable, "-c", begun + "while True: pass"], stdout=subprocess.PIPE) as child:
        assert child.stdout is not None
        child.stdout.readline()
        await_rest([child.pid], 0.6)
        assert child.poll() is None  # It gave up, and did not wait for the end.
        child.kill()
    await_rest([], 30.0)


def test_throughput_and_cpu_time_are_measured_over_the_steady_state() -> None:
    """Throughput and CPU time per job are measured without the first 15 % and the last 5 % of the replies."""
    answers = Drained(at=[0.1 * n for n in range(100)])
    seconds = np.arange(0.0, 10.0, 0.02)
    samples = np.column_stack([seconds, 0.5 * seconds, 0.2 * seconds, 0.1 * seconds])
    steady = _steady(answers, samples, 15, 94)
    assert steady.jobs == 79
    assert steady.jobs_per_s == pytest.approx(10.0)
    assert steady.cpu_us == pytest.approx(50_000.0)
    assert steady.broker_cpu_us == pytest.approx(20_000.0)
    assert steady.store_cpu_us == pytest.approx(10_000.0)


def test_start_up_time_does_not_affect_the_measurement() -> None:
    """The time before the first reply does not affect the measured throughput."""
    seconds = np.arange(0.0, 40.0, 0.02)
    samples = np.column_stack([seconds] * 4)
    early = _steady(Drained(at=[0.1 * n for n in range(100)]), samples, 15, 94)
    late = _steady(Drained(at=[20 + 0.1 * n for n in range(100)]), samples, 15, 94)
    assert late.jobs_per_s == pytest.approx(early.jobs_per_s)
    assert late.cpu_us == pytest.approx(early.cpu_us)
