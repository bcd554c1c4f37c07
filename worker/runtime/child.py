"""Run work in a child process, so that a crash, a hang or exhausted memory does not affect the caller.

Models and MLflow's client run this way. The child is a fresh, single-threaded interpreter that dies with its parent. It
imports one module, reads requests ("orders") from standard input, and passes each to the module's function `work(order,
tell)`. `tell` sends a result back immediately as a line of JSON, so a later crash does not lose it. A final line marks
the request as complete. If that line is missing, the child has died, whatever its exit code.

If the module also has a function `prepare(order)`, that is called before the limits apply. The memory that it takes,
such as for CUDA's libraries, does not count against them.

A child starts with its parent's priority, which is lowered only when it competes with jobs (see `giving_way`).

macOS and Windows run only the commands, not the worker. On those systems a child may outlive its parent, and Windows
limits neither memory nor CPU time.
"""

import ctypes
import gc
import json
import math
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import asdict, dataclass
from functools import partial
from importlib import import_module
from pathlib import Path
from subprocess import PIPE
from typing import Any, Final

from worker.runtime.errors import Unavailable
from worker.runtime.process_status import status_bytes

Line = dict[str, Any]
Tell = Callable[[Line], None]

START_S: Final = 300.0
"""Timeout for a child to import its modules.

Importing usually takes seconds, but can take minutes at low priority if all cores are busy.
"""
_END: Final = "ended"
"""JSON key that marks the last line of a child process's response.

The value under this key is an error message, or null if the work succeeded.
"""
_MEBIBYTE: Final = 1 << 20
_SHARE: Final = 0.1
"""Fraction of a core that a low-priority child gets when it competes with a process of normal priority."""
_FROM_OUTSIDE: Final = frozenset({"SIGTERM", "SIGINT", "SIGHUP"})
"""Signals that indicate an external stop by a service manager or terminal, rather than a crash of the child."""
_MAX_TEXT: Final = 600
_NICENESS: Final = 10
"""Nice value of a low-priority child process. At the maximum of 19, it could starve for over a minute."""
_OOM_SCORE: Final = Path("/proc/self/oom_score_adj")
_KILLED_FIRST: Final = "1000"
_PR_SET_PDEATHSIG: Final = 1
_WATCH_INTERVAL_S: Final = 0.05
"""Interval in seconds at which the parent checks whether to kill a busy child process or lower its priority.

The interval is a tenth of the target latency of a job, so that a child cannot delay jobs for long.
"""

_serving_checks: list[Callable[[], bool]] = []


@dataclass(frozen=True, slots=True)
class ChildLimits:
    """CPU and memory limits for a child process that runs a model. They are independent of the machine's load.

    Attributes:
        cpu_s: limit of CPU time after the imports, seconds (RLIMIT_CPU).
        data_bytes: memory limit (RLIMIT_DATA).
    """

    cpu_s: float
    data_bytes: int

    @property
    def wall_s(self) -> float:
        """Wall-clock timeout in seconds, excluding imports. It catches a child that hangs without using CPU time."""
        return self.cpu_s / _SHARE


@dataclass(frozen=True, slots=True)
class Ended:
    """The result of one request to a child process.

    Attributes:
        lines: the JSON lines that the child sent, in order.
        death: why the child failed, such as "crashes the process that runs it (SIGSEGV)", or None on success.
        timed_out: whether the child was killed for taking too long.
    """

    lines: list[Line]
    death: str | None = None
    timed_out: bool = False


class Child:
    """A child process that handles one request at a time. Only `kill` may be called from other threads.

    Args:
        module: name of the module that provides the function `work(order, tell)`.

    Raises:
        OSError: no process can be started.
    """

    def __init__(self, module: str) -> None:
        self._errors = tempfile.TemporaryFile()  # noqa: SIM115 - lives as long as the process
        self._ready = self._killed = False
        try:
            self._process = subprocess.Popen(  # noqa: S603 - this project's interpreter and module
                # -P: a user's own worker.py in the working directory must not be imported.
                [sys.executable, "-P", "-m", __name__, module, str(os.getpid())],
                stdin=PIPE,
                stdout=PIPE,
                stderr=self._errors,
                env=os.environ | {"OMP_NUM_THREADS": "1", "OPENBLAS_NUM_THREADS": "1"},
            )
        except OSError:
            self._errors.close()
            raise

    @property
    def alive(self) -> bool:
        """Whether the process is still running."""
        return self._process.poll() is None

    def run(
        self, order: Line, timeout_s: float, limits: ChildLimits | None = None, on_line: Tell = lambda _: None
    ) -> Ended:
        """Send a request to the child, and block until it has been handled.

        Args:
            order: input of the work; must be JSON serialisable.
            timeout_s: the child is killed after this time; its imports do not count.
            limits: CPU and memory limits. They cannot be lifted, so the child exits after this request.
            on_line: called with each line as it arrives.

        Raises:
            Unavailable: the child was ended by `kill` or a signal, or did not start in time.
        """
        self._send({"order": order, "limits": asdict(limits) if limits else None})
        assert self._process.stdout is not None
        lines: list[Line] = []
        last = None
        with self._watched(timeout_s) as timed_out:
            for line in filter(None, map(_parse, self._process.stdout)):
                if _END in line:
                    last = line
                    break
                lines.append(line)
                on_line(line)
            if last is None or limits is not None:
                self._process.wait()
        if timed_out.is_set():
            self._process.wait()
            return Ended(lines, f"does not finish within {timeout_s:g} s", timed_out=True)
        return Ended(lines, self._failure_reason(last, limits))

    def limit_memory(self, data_bytes: int) -> None:
        """Limit the memory of all further requests, on Linux."""
        if sys.platform == "linux":
            import resource  # noqa: PLC0415 - missing on Windows

            with suppress(OSError):  # It has ended already, or has a lower limit.
                resource.prlimit(self._process.pid, resource.RLIMIT_DATA, (data_bytes, data_bytes))

    def kill(self) -> None:
        """Kill the process. A call of `run` that is in progress raises `Unavailable`."""
        self._killed = True
        self._process.kill()

    def close(self) -> None:
        """Kill the process and close its pipes."""
        self.kill()
        with self._errors, suppress(BrokenPipeError), self._process:  # Closing sends what it has not read.
            pass

    def _send(self, document: Line) -> None:
        """Write a request to the child, and wait until the child has imported its modules."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        with self._watched(START_S) as timed_out:
            with suppress(BrokenPipeError):  # It died before reading; its exit code says why.
                self._process.stdin.write(json.dumps(document, default=str).encode() + b"\n")
                self._process.stdin.flush()
            if not self._ready:
                self._process.stdout.readline()
                self._ready = True
        if timed_out.is_set():
            raise Unavailable(f"a child process did not start within {START_S:g} s: the CPU may be overloaded")

    @contextmanager
    def _watched(self, limit_s: float) -> Iterator[threading.Event]:
        """Watch the child during the `with` block, and kill it after `limit_s` seconds.

        The yielded event is set on timeout. The watcher also lowers the child's priority if jobs are being processed.
        """
        timed_out, done = threading.Event(), threading.Event()
        deadline = time.monotonic() + limit_s

        def watch() -> None:
            while not done.wait(min(_WATCH_INTERVAL_S, deadline - time.monotonic())):
                if time.monotonic() >= deadline:
                    timed_out.set()
                    self._process.kill()
                    return
                self._give_way_to_jobs()

        self._give_way_to_jobs()
        threading.Thread(target=watch, name="child-watcher", daemon=True).start()
        try:
            yield timed_out
        finally:
            done.set()

    def _give_way_to_jobs(self) -> None:
        """Lower the child's priority if the worker is processing jobs.

        The priority stays low afterwards, because raising it again requires privileges.
        """
        if sys.platform != "win32" and any(is_serving() for is_serving in _serving_checks):
            with suppress(OSError):  # It has ended already, or the container forbids it.
                os.setpriority(os.PRIO_PROCESS, self._process.pid, max(_NICENESS, os.nice(0)))

    def _failure_reason(self, last: Line | None, limits: ChildLimits | None) -> str | None:
        code = self._process.returncode or 0
        killed_by = signal.Signals(-code).name if code < 0 else None
        if self._killed or killed_by in _FROM_OUTSIDE:
            raise Unavailable("a child process was stopped from outside, for example by a shutdown or Ctrl-C")
        if killed_by == "SIGXCPU" and limits is not None:
            return f"does not finish within {limits.cpu_s:g} s of CPU time"
        if killed_by:
            return f"crashes the process that runs it ({killed_by})"
        if code:
            self._errors.seek(0)
            words = " ".join(self._errors.read().decode(errors="replace").split())[-_MAX_TEXT:]
            return f"ends its process with code {code}: {words}"
        return "ends its process without reporting a result" if last is None else last[_END]


start: Callable[[str], Child] = Child
"""Factory for all child processes. Tests replace it to run the work in-process."""
_running: set[Child] = set()


def run_child(module: str, order: Line, limits: ChildLimits, on_line: Tell = lambda _: None) -> Ended:
    """Handle one request in a new, resource-limited `Child`. The call blocks, so run it in a thread."""
    with closing(start(module)) as child:
        _running.add(child)
        try:
            return child.run(order, limits.wall_s, limits, on_line)
        finally:
            _running.discard(child)


@contextmanager
def giving_way(is_serving: Callable[[], bool]) -> Iterator[None]:
    """Within the `with` block, lower the priority of busy child processes whenever jobs are being processed.

    While no jobs are running, the priority is left alone. Lowering it then would help nothing, and on a busy machine
    it would make the child take minutes instead of seconds.

    Args:
        is_serving: tells whether jobs are being computed now. It is called from other threads.
    """
    _serving_checks.append(is_serving)
    try:
        yield
    finally:
        _serving_checks.remove(is_serving)


def end_all() -> None:
    """Kill all processes started by `run_child`. The interrupted calls raise `Unavailable`."""
    for child in list(_running):
        child.kill()


def die_with(parent: int) -> None:
    """Arrange for this process to be killed when its parent, or the parent thread that started it, exits."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
        if os.getppid() != parent:  # The parent died before prctl took effect.
            sys.exit(1)


def _parse(line: bytes) -> Line | None:
    """Parse a line. Returns None if it is invalid, such as a truncated last line."""
    try:
        document = json.loads(line)
    except ValueError:
        return None
    return document if isinstance(document, dict) else None


def _serve(module: str, parent: int) -> None:
    """Run the child's main loop: import the module, then handle requests from standard input."""
    die_with(parent)
    answers = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)  # Native libraries may print to standard output.
    gc.set_threshold(50_000)  # Imports create hundreds of thousands of objects, and free none.
    worker = import_module(module)
    gc.freeze()  # Otherwise the exit, which the parent waits for, would traverse them all.

    def tell(line: Line) -> None:
        print(json.dumps(line), file=answers, flush=True)

    tell({})  # Tells the parent to start the time limit.
    for document in map(json.loads, sys.stdin):
        do = partial(worker.work, document["order"], tell)
        if document["limits"] is not None:
            before = status_bytes("VmData")
            if hasattr(worker, "prepare"):
                worker.prepare(document["order"])
            tell({_END: _work_within(ChildLimits(**document["limits"]), status_bytes("VmData") - before, do)})
            return
        do()
        tell({_END: None})


def _work_within(limits: ChildLimits, exempt_bytes: int, work: Callable[[], None]) -> str | None:
    """Run `work` in the child under CPU and memory limits. Return an error message if memory runs out."""
    if sys.platform != "win32":
        import resource  # noqa: PLC0415 - missing on Windows

        limit_s = math.ceil(time.process_time() + limits.cpu_s)  # The imports have used some.
        resource.setrlimit(resource.RLIMIT_CPU, (limit_s, limit_s + 1))  # Equal limits: SIGKILL would hide the reason.
        data_bytes = limits.data_bytes + exempt_bytes
        resource.setrlimit(resource.RLIMIT_DATA, (data_bytes, data_bytes))
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    if sys.platform == "linux":
        with suppress(OSError):  # If the machine runs out of memory first, the kernel is to spare the worker.
            _OOM_SCORE.write_text(_KILLED_FIRST, "ascii")
    try:
        work()
    except MemoryError as error:
        allowed = f"needs more than {limits.data_bytes / _MEBIBYTE:g} MiB of memory"
        return f"{allowed}: {error}" if str(error) else allowed
    return None


if __name__ == "__main__":
    _serve(sys.argv[1], int(sys.argv[2]))
