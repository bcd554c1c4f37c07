"""Run a fuzz input under time and memory limits, and describe any failure."""

import resource
import signal
import traceback
import tracemalloc
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from types import FrameType
from typing import Final, Literal

from tests.fuzz.target import Target

CPU_S: Final = 0.3
"""Processor time allowed for any input. Wall-clock time would depend on how busy the machine is."""
CPU_S_PER_BYTE: Final = 1e-6
PEAK_BYTES: Final = 8 * 1024 * 1024
"""Memory allowed for any input while it is parsed."""
PEAK_PER_BYTE: Final = 100
"""Extra memory allowed per input byte. A list of Python numbers takes about 25 bytes per byte of JSON."""
ADDRESS_SPACE_BYTES: Final = 1024 * 1024 * 1024
"""Memory that a fuzzing process may map in addition to what it has at the start."""
ATTEMPTS: Final = 3
"""Number of attempts in which an input must exceed a limit before it counts as a failure.

A single measurement can be distorted by garbage collection.
"""
_SHOWN_FRAMES: Final = 3


@dataclass(frozen=True, slots=True)
class Failure:
    """An input on which a fuzz target failed.

    Attributes:
        kind: `crash` for an undocumented exception or a wrong result, `hang` for too much time, or `memory` for too
            much memory.
        target: name of the fuzz target.
        data: the input.
        message: a one-line description of the error and where it was raised.
    """

    kind: Literal["crash", "hang", "memory"]
    target: str
    data: bytes
    message: str


class TooSlow(BaseException):
    """Raised when an input exceeds its CPU time. It derives from `BaseException` so parsers do not catch it."""


def attempt(target: Target, data: bytes, *, measure: bool) -> str | Failure:
    """Run a fuzz target on one input.

    Args:
        target: the parser under test.
        data: the input to parse.
        measure: whether to check memory use instead of time. Tracing memory makes the run several times slower.

    Returns:
        `TAKEN` or `REFUSED` as returned by the target, or a `Failure`.
    """
    try:
        if measure:
            return _measured(target, data)
        for _ in range(ATTEMPTS):
            try:
                with processor_time(CPU_S + CPU_S_PER_BYTE * len(data)):
                    return target.run(data)
            except TooSlow as slow:
                message = _message(slow)
    except Exception as error:  # Every undocumented exception is a finding.
        return Failure("crash", target.name, data, _message(error))
    return Failure("hang", target.name, data, message)


@contextmanager
def processor_time(seconds: float) -> Iterator[None]:
    """Raise `TooSlow` in the main thread if the `with` block uses more than `seconds` of CPU time."""
    before = signal.signal(signal.SIGPROF, _too_slow)
    signal.setitimer(signal.ITIMER_PROF, seconds)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0.0)
        signal.signal(signal.SIGPROF, before)


def confine() -> None:
    """Limit the address space of this process. Beyond the limit there is a MemoryError, which counts as a crash."""
    pages = int(Path("/proc/self/statm").read_text().split()[0])
    mapped = pages * resource.getpagesize() + ADDRESS_SPACE_BYTES
    resource.setrlimit(resource.RLIMIT_AS, (mapped, mapped))


def _measured(target: Target, data: bytes) -> str | Failure:
    max_bytes = PEAK_BYTES + PEAK_PER_BYTE * len(data)
    peaks = []
    for _ in range(ATTEMPTS):
        tracemalloc.start()
        try:
            verdict = target.run(data)
            peaks.append(tracemalloc.get_traced_memory()[1])
        finally:
            tracemalloc.stop()
        if peaks[-1] <= max_bytes:
            return verdict
    return Failure("memory", target.name, data, f"{min(peaks)} bytes at its peak; {max_bytes} are allowed")


def _too_slow(_signal: int, _frame: FrameType | None) -> None:
    raise TooSlow("too much processor time")


def _message(error: BaseException) -> str:
    frames = traceback.extract_tb(error.__traceback__)[-_SHOWN_FRAMES:]
    where = " < ".join(f"{Path(frame.filename).name}:{frame.lineno}" for frame in reversed(frames))
    return f"{type(error).__name__}: {' '.join(str(error).split())[:200]} ({where})"
