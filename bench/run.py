"""Run paired benchmark trials: all programs stay running, and are measured briefly in rotating order."""

import os
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, nullcontext
from dataclasses import dataclass
from statistics import median
from typing import Final

import numpy as np

from bench.batch_sizes import recording_batch_size
from bench.drain import MeasurementFailed, drain, fitting_count, loaded
from bench.equal import check_outcomes
from bench.file_server import FileServer, file_server
from bench.place import Place
from bench.processes import await_rest, confined
from bench.report import OWN_CORES, Turns
from bench.subjects import HEIMDALL, RunConditions, Running, Subject, running
from bench.traffic.control import Traffic
from bench.workloads import Workload
from heimdall_apps.stack.errors import LocalStackError
from heimdall_apps.stack.ports import PortLease

CONNECTIONS: Final = 100
NORMAL, OVERLOAD = 0.7, 1.2
"""The job rates of the normal and overload tests, as fractions of the worker's peak throughput."""
_FIGURES: Final = ("jobs_per_s", "cpu_us", "broker_cpu_us", "files_cpu_us")
_FAILURES: Final = (MeasurementFailed, LocalStackError, RuntimeError, OSError)
_REST_S: Final = 20.0
_LATENCY_TURNS: Final = 4
"""A trial of the latency is as long as so many others, because a queue takes seconds to find its length."""
_RECENT_PEAKS: Final = 3
"""The normal load follows the median of so many peaks, because a shared machine's speed drifts within minutes."""


@dataclass(frozen=True, slots=True)
class Contest:
    """The settings of a benchmark run that compares several programs.

    Attributes:
        processes: number of computing processes per program.
        rounds: number of trials per program.
        turn_s: approximate duration of a trial.
    """

    place: Place
    traffic: Traffic
    processes: int
    rounds: int
    turn_s: float

    def measure(self, workload: Workload, subjects: Sequence[Subject], *, under_load: bool) -> tuple[Turns, list[str]]:
        """Run all trials of a workload. Returns the measurements, and a message for each program that failed.

        Raises:
            LocalStackError, MeasurementFailed: the worker itself fails.
        """
        turns: Turns = defaultdict(lambda: defaultdict(list))
        failures: list[str] = []
        with ExitStack() as stack:
            files = stack.enter_context(file_server(workload)) if workload.by_url else None
            alive = []
            for subject in subjects:
                try:
                    alive.append(self._start(stack, subject, workload, files))
                except _FAILURES as error:
                    if subject is HEIMDALL:
                        raise
                    failures.append(f"{workload.name}: {subject.name}: {error}")
            count = fitting_count(alive[0], self.traffic, self.turn_s)
            for it in alive[1:]:
                drain(it, self.traffic, count)  # Warms it up.
            for order in self._orders(alive):
                for it in order:
                    found = drain(it, self.traffic, count)
                    for figure in _FIGURES:
                        turns[it.subject.name][figure].append(getattr(found, figure))
            if under_load:
                self._under_load([it for it in alive if it.subject.kind != "commit"], turns)
        return turns, failures

    def _start(self, stack: ExitStack, subject: Subject, workload: Workload, files: FileServer | None) -> Running:
        queue = f"heimdall.bench-{subject.name}"
        self.place.declare(queue)
        self.place.purge(queue)
        port = stack.enter_context(PortLease.take()).port
        conditions = RunConditions(self.place, workload, queue, processes=self.processes, files=files, http_port=port)
        it = stack.enter_context(running(subject, conditions))
        check_outcomes(it)
        return it

    def _orders(self, alive: Sequence[Running]) -> Iterator[list[Running]]:
        for number in range(self.rounds):
            first = number % len(alive)
            yield [*alive[first:], *alive[:first]]

    def _under_load(self, alive: Sequence[Running], turns: Turns) -> None:
        """Measure the worker's throughput at peak load and in overload, and every program's P95 at normal load.

        The load generator competes for the CPU here, so the peak is lower than when a pre-filled queue is drained.
        """
        worker, own = alive[0], turns[HEIMDALL.name]
        cores, others = sorted(os.sched_getaffinity(0)), [*self.place.broker_pids, *self.place.store_pids]
        half = len(cores) // 2
        self.traffic.connect(CONNECTIONS)
        for order in self._orders(alive):
            self._overload(worker, own)
            rate = NORMAL * median(own["peak_jobs_per_s"][-_RECENT_PEAKS:])
            for it in order:
                port = it.conditions.http_port
                with recording_batch_size(port, own["batch_size"]) if it is worker else nullcontext():
                    latencies_s = self.traffic.latencies(it.address, rate, _LATENCY_TURNS * self.turn_s)
                turns[it.subject.name]["p95_ms"].append(1000 * float(np.quantile(latencies_s, 0.95)))
                self._rest(it)
            if half:
                with confined(worker.pids, cores[half:]), confined([*others, self.traffic.pid], cores[:half]):
                    self._overload(worker, own, OWN_CORES)

    def _overload(self, worker: Running, figures: dict[str, list[float]], prefix: str = "") -> None:
        peak = loaded(worker, self.traffic, 2 * self.turn_s)
        self._rest(worker)
        overloaded = loaded(worker, self.traffic, 2 * self.turn_s, OVERLOAD * peak.jobs_per_s)
        self._rest(worker)
        for name, found in (("peak", peak), ("overloaded", overloaded)):
            for figure in _FIGURES:
                figures[f"{prefix}{name}_{figure}"].append(getattr(found, figure))

    def _rest(self, it: Running) -> None:
        await_rest([*it.pids, *self.place.broker_pids], _REST_S)
        it.check()
        self.place.forget_results()
