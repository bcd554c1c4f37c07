"""Run work in a child process, because a model may crash, hang, or exhaust the memory of the process that runs it.

The child is a fresh interpreter with low priority, one thread, and limits on memory and CPU time, so that other work on
the machine does not count against the model. It dies with its parent. It reads its order from standard input, and
writes each result as a line of JSON as soon as it is known, so that results before a crash are not lost. The last line
marks the end of the work. Without it, the child died, whatever its exit code.

macOS and Windows run only the commands, not the worker. There a child may outlive its parent, and Windows limits
neither memory nor CPU time.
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
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass
from subprocess import PIPE
from typing import IO, Any, Final

from worker.errors import Unavailable

Line = dict[str, Any]
_END: Final = "ended"
"""Key of the last line. Its value is the error that ended the work, or null."""
_MEBIBYTE: Final = 1 << 20
_START_S: Final = 300.0
"""Time for a child to import its modules: usually seconds, but minutes at low priority if all cores are busy."""
_SHARE: Final = 0.1
"""Part of a core that its low priority leaves a child beside a process of normal priority."""
_FROM_OUTSIDE: Final = frozenset({"SIGTERM", "SIGINT", "SIGHUP"})
"""Signals that a service manager or terminal sends to a whole process group. A model never causes them."""
_MAX_TEXT: Final = 600
_NICENESS: Final = 10
"""At 19, a child starved for over a minute while other work used all cores."""
_PR_SET_PDEATHSIG: Final = 1
_running: "set[subprocess.Popen[bytes]]" = set()


@dataclass(frozen=True, slots=True)
class ChildLimits:
    """Limits of a child.

    Attributes:
        cpu_s: limit of CPU time after the start, seconds (RLIMIT_CPU).
        data_bytes: memory limit (RLIMIT_DATA).
    """

    cpu_s: float
    data_bytes: int

    @property
    def wall_s(self) -> float:
        """Time limit after the start, seconds. Ends a child that waits for ever, which uses no CPU time."""
        return self.cpu_s / _SHARE


@dataclass(frozen=True, slots=True)
class Ended:
    """Result of a child.

    Attributes:
        lines: the lines it wrote, in order.
        death: why it failed, such as "crashes the process that runs it (SIGSEGV)"; None if it succeeded.
    """

    lines: list[Line]
    death: str | None


def run_child(module: str, order: Line, limits: ChildLimits, on_line: Callable[[Line], None] = lambda _: None) -> Ended:
    """Run a module as a child, and wait for its end. Blocking: call it in a thread.

    Args:
        module: module that passes its work to `carry_out`.
        order: input of the work; must be JSON serialisable.
        limits: limits of the child.
        on_line: called with each line as it arrives.

    Raises:
        Unavailable: the child was ended by `end_all` or a signal, or did not start in time.
    """
    document = {"order": order, "limits": asdict(limits), "parent": os.getpid()}
    environment = os.environ | {"OMP_NUM_THREADS": "1", "OPENBLAS_NUM_THREADS": "1"}
    lines: list[Line] = []
    last = None
    with (
        tempfile.TemporaryFile() as errors,
        subprocess.Popen(  # noqa: S603 - this project's interpreter and module
            [sys.executable, "-P", "-m", module], stdin=PIPE, stdout=PIPE, stderr=errors, env=environment
        ) as child,
    ):
        assert child.stdout is not None
        hold_back(child.pid)
        _running.add(child)
        try:
            _begin(child, document)
            with killed_after(child, limits.wall_s) as late:
                for line in filter(None, map(_read, child.stdout)):
                    if _END in line:
                        last = line
                    else:
                        lines.append(line)
                        on_line(line)
                child.wait()
            killed_by = _signal(child.returncode)
            if child not in _running or killed_by in _FROM_OUTSIDE:
                raise Unavailable("the process that tried the model was killed from outside")
        finally:
            child.kill()
            _running.discard(child)
        if late.is_set():
            return Ended(lines, f"does not end within {limits.wall_s:g} s")
        if killed_by == "SIGXCPU":
            return Ended(lines, f"does not end within {limits.cpu_s:g} s of CPU time")
        return Ended(lines, _death(child.returncode, errors, last))


def _begin(child: "subprocess.Popen[bytes]", document: Line) -> None:
    """Send a child its order, and wait until it has imported its modules."""
    assert child.stdin is not None
    assert child.stdout is not None
    with killed_after(child, _START_S) as late:
        with suppress(BrokenPipeError):  # It died before reading; its exit code says why.
            child.stdin.write(json.dumps(document, default=str).encode())
            child.stdin.close()
        child.stdout.readline()
    if late.is_set():
        raise Unavailable(f"the process that tries the model did not start within {_START_S:g} s")


def end_all() -> None:
    """Kill all children. Callers of `run_child` get `Unavailable`."""
    for child in list(_running):
        _running.discard(child)  # Tells `run_child` that the model is not at fault.
        child.kill()


@contextmanager
def killed_after(child: "subprocess.Popen[bytes]", limit_s: float) -> Iterator[threading.Event]:
    """Kill a child if the block takes longer than the limit. The event is set if it was killed."""
    late = threading.Event()

    def kill() -> None:
        late.set()
        child.kill()

    timer = threading.Timer(limit_s, kill)
    timer.daemon = True
    timer.start()
    try:
        yield late
    finally:
        timer.cancel()


def carry_out(work: Callable[[Line, Callable[[Line], None]], None]) -> None:
    """Called in the child: read the order, apply the limits, and do the work.

    Args:
        work: receives the order, and a function that sends a line to the parent.
    """
    gc.freeze()  # Otherwise the exit, which the parent waits for, would traverse all imported objects.
    answers = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)  # Native libraries may print to standard output.
    document = json.load(sys.stdin)
    limits = ChildLimits(**document["limits"])
    _confine(limits.cpu_s, limits.data_bytes)
    die_with(document["parent"])

    def tell(line: Line) -> None:
        print(json.dumps(line), file=answers, flush=True)

    tell({})  # Tells the parent to start the time limit.
    try:
        work(document["order"], tell)
    except MemoryError as error:
        allowed = f"needs more than {limits.data_bytes / _MEBIBYTE:g} MiB of memory"
        tell({_END: f"{allowed}: {error}" if str(error) else allowed})
    else:
        tell({_END: None})


def _confine(cpu_s: float, data_bytes: int) -> None:
    """Called in the child: limit its memory, and the CPU time that it uses from now on."""
    if sys.platform != "win32":
        import resource  # noqa: PLC0415 - missing on Windows

        limit_s = math.ceil(time.process_time() + cpu_s)  # The imports have used some.
        resource.setrlimit(resource.RLIMIT_CPU, (limit_s, limit_s + 1))  # Equal limits: SIGKILL would hide the reason.
        resource.setrlimit(resource.RLIMIT_DATA, (data_bytes, data_bytes))
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))


def die_with(parent: int) -> None:
    """Called in the child: get killed when the parent, or its thread that started this process, ends."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
        if os.getppid() != parent:  # The parent died before prctl took effect.
            sys.exit(1)


def hold_back(pid: int) -> None:
    """Lower the priority of a child from the start, because its imports take longer than most of its work."""
    if sys.platform != "win32":
        with suppress(OSError):  # It has ended already, or the container forbids it.
            os.setpriority(os.PRIO_PROCESS, pid, max(_NICENESS, os.nice(0)))


def _read(line: bytes) -> Line | None:
    """Parse a line. Returns None if it is invalid, such as a truncated last line."""
    try:
        document = json.loads(line)
    except ValueError:
        return None
    return document if isinstance(document, dict) else None


def _signal(returncode: int) -> str | None:
    """Name of the signal that ended a process; None if it exited by itself."""
    return signal.Signals(-returncode).name if returncode < 0 else None


def _death(returncode: int, errors: IO[bytes], last: Line | None) -> str | None:
    if killed_by := _signal(returncode):
        return f"crashes the process that runs it ({killed_by})"
    if returncode:
        errors.seek(0)
        words = " ".join(errors.read().decode(errors="replace").split())[-_MAX_TEXT:]
        return f"ends its process with code {returncode}: {words}"
    return "ends its process without a verdict" if last is None else last[_END]
