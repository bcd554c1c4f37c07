"""Structure-aware fuzzing with numbered, reproducible inputs that are the same on every machine.

The inputs are shared among processes. If a process dies, or makes no progress because it is stuck in native code, it
is replaced. The new process continues after the current input, which is reported as a failure.
"""

import logging
import multiprocessing
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from multiprocessing.connection import Connection
from multiprocessing.process import BaseProcess
from random import Random
from typing import Any, Final

import structlog

from tests.fuzz.limits import Failure, attempt, confine
from tests.fuzz.targets import TARGETS

STALLED_S: Final = 60.0
MEASURED_EVERY: Final = 250
"""Memory use is traced for one in this many inputs."""
CHUNK: Final = 2000
_MAX_FINDINGS: Final = 20
_SPAWN: Final = multiprocessing.get_context("spawn")


@dataclass
class Tally:
    """The outcome counts and failures of one fuzz target."""

    verdicts: Counter[str] = field(default_factory=Counter)
    failures: list[Failure] = field(default_factory=list)

    @property
    def inputs(self) -> int:
        """Number of inputs that were run."""
        return self.verdicts.total()

    def add(self, outcome: str | Failure) -> None:
        """Count the outcome of one input, and keep it if it is among the first few failures."""
        if isinstance(outcome, str):
            self.verdicts[outcome] += 1
            return
        self.verdicts[outcome.kind] += 1
        if len(self.failures) < _MAX_FINDINGS:
            self.failures.append(outcome)

    def merge(self, other: Tally) -> None:
        """Add the results of another process for the same target."""
        self.verdicts += other.verdicts
        self.failures += other.failures


def input_of(target: str, number: int) -> bytes:
    """Generate a fuzz target's reproducible input with the given index."""
    return TARGETS[target].make(Random(f"{target} {number}"))


def run_inputs(target: str, numbers: Iterator[int]) -> Tally:
    """Run the numbered inputs of a fuzz target in this process, and tally the outcomes."""
    tally = Tally()
    for number in numbers:
        measure = number % MEASURED_EVERY == 0
        tally.add(attempt(TARGETS[target], input_of(target, number), measure=measure))
    return tally


def run_structured(names: list[str], inputs: int, processes: int) -> dict[str, Tally]:
    """Run the given total number of inputs in parallel processes, dividing them evenly among the fuzz targets."""
    each, rest = divmod(inputs, len(names))
    spans = [
        (name, first, min(first + CHUNK, count))
        for index, name in enumerate(names)
        for count in [each + (index < rest)]
        for first in range(0, count, CHUNK)
    ]
    tallies = {name: Tally() for name in names}
    lanes = [_Lane(spans[lane::processes]) for lane in range(processes)]
    while any(lane.busy for lane in lanes):
        for lane in lanes:
            lane.collect(tallies)
    return tallies


class _Lane:
    """A fuzzing subprocess, together with its remaining inputs and its progress."""

    def __init__(self, spans: list[tuple[str, int, int]]) -> None:
        self._spans = spans
        self._at = _SPAWN.Value("q", 0, lock=False)
        self._seen, self._since = -1, time.monotonic()
        self._process: BaseProcess | None = None
        self._results: Connection | None = None
        self._start()

    @property
    def busy(self) -> bool:
        return bool(self._spans)

    def collect(self, tallies: dict[str, Tally]) -> None:
        """Merge any available result into `tallies`, and restart the subprocess if it has died or stalled."""
        if not self._spans or self._results is None or self._process is None:
            return
        try:
            if self._results.poll(0.2):
                tallies[self._spans[0][0]].merge(self._results.recv())
                del self._spans[0]
                return
        except EOFError:
            self._give_up(tallies, f"the process died with {self._process.exitcode}", "crash")
            return
        if self._at.value != self._seen:
            self._seen, self._since = self._at.value, time.monotonic()
        elif time.monotonic() - self._since > STALLED_S:
            self._give_up(tallies, f"no progress for {STALLED_S:g} s", "hang")

    def _give_up(self, tallies: dict[str, Tally], message: str, kind: Any) -> None:
        assert self._process is not None
        self._process.kill()
        self._process.join()
        name, first, end = self._spans[0]
        number = max(first, self._at.value)
        tallies[name].merge(run_inputs(name, iter(range(first, number))))
        tallies[name].add(Failure(kind, name, input_of(name, number), message))
        self._spans[0] = (name, number + 1, end)
        self._start()

    def _start(self) -> None:
        if not self._spans:
            return
        self._results, far = _SPAWN.Pipe(duplex=False)
        self._process = _SPAWN.Process(target=_work, args=(self._spans, self._at, far), daemon=True)
        self._process.start()
        far.close()
        self._since = time.monotonic()


def _work(spans: list[tuple[str, int, int]], at: Any, results: Connection) -> None:
    quiet()
    confine()
    for name, first, end in spans:
        results.send(run_inputs(name, _counted(first, end, at)))


def _counted(first: int, end: int, at: Any) -> Iterator[int]:
    for number in range(first, end):
        at.value = number
        yield number


def quiet() -> None:
    """Disable logging by the fuzzed code."""
    logging.disable(logging.CRITICAL)
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.CRITICAL))
