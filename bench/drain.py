"""Measure throughput and CPU time while a queue is drained, kept full, or flooded.

Only the steady state is measured. The ramp-up and the last, incomplete batches are excluded.
"""

import time
from dataclasses import dataclass
from typing import Final

import numpy as np
from numpy.typing import NDArray

from bench.processes import Meter, await_rest, paused
from bench.subjects import Running
from bench.traffic.control import Traffic
from bench.traffic.requests import Drained

FIRST, LAST = 0.15, 0.95
"""The measurement starts and ends at these fractions of the jobs, to exclude ramp-up and ramp-down."""
MIN_JOBS: Final = 384
"""The minimum number of jobs in a trial. It exceeds the total prefetch, so that every process gets work."""
MIN_KEPT: Final = 32
_WAITING: Final = 256
"""Number of jobs already in the queue when a load test begins."""
_STEADY_FROM: Final = 0.25
"""The fraction of a load test's duration that counts as warm-up."""
_POLL_S: Final = 0.02
_WARM_UP_JOBS: Final = 256
_TIMEOUT_S: Final = 60.0
_REST_S: Final = 10.0


class MeasurementFailed(RuntimeError):
    """Raised when a benchmarked program does not produce the expected results."""


@dataclass(frozen=True, slots=True)
class Drain:
    """Result of one measurement.

    Attributes:
        jobs: number of jobs in the measured interval.
        cpu_us: CPU time of the benchmarked program per job.
        broker_cpu_us, store_cpu_us: CPU time of RabbitMQ and Redis per job.
        files_cpu_us: CPU time of the store of claimed files per job.
    """

    jobs: int
    seconds: float
    jobs_per_s: float
    cpu_us: float
    broker_cpu_us: float
    store_cpu_us: float
    files_cpu_us: float = 0.0


def drain(it: Running, traffic: Traffic, count: int) -> Drain:
    """Fill the queue while the benchmarked program is paused, then resume the program and measure its throughput.

    Args:
        it: the benchmarked program.
        traffic: publishes the jobs and receives the answers.
        count: number of jobs.

    Raises:
        MeasurementFailed: a reply is missing or is an error.
        StartFailed: the program exited.
    """
    place = it.conditions.place
    with paused(it.pids, place.amqp_port):
        traffic.fill(it.address, count)
        await_rest(place.broker_pids, _REST_S)  # It still writes the messages to disk, on the same cores.
        traffic.expect(count, _TIMEOUT_S)
    answers, samples = _watched(it, traffic)
    it.check()
    if len(answers.at) < count or answers.errors:
        missing = count - len(answers.at)
        raise MeasurementFailed(
            f"{it.subject.name}: of {count} jobs {missing} unanswered, {answers.errors} failed\n{it.log_tails()}"
        )
    place.forget_results()
    return _steady(answers, samples, int(FIRST * count), int(LAST * count) - 1)


def loaded(it: Running, traffic: Traffic, seconds: float, rate: float | None = None) -> Drain:
    """Measure throughput under continuous load.

    Jobs are published at a constant `rate`. If `rate` is None, a new job is published for each reply.

    Raises:
        MeasurementFailed: a reply is an error, or there are too few replies.
    """
    with paused(it.pids, it.conditions.place.amqp_port):
        traffic.fill(it.address, _WAITING)
    began = time.monotonic()
    if rate is None:
        traffic.keep(seconds)
    else:
        traffic.flood(rate, seconds)
    answers, samples = _watched(it, traffic)
    it.check()
    at = np.array(answers.at)
    first = int(np.searchsorted(at, began + _STEADY_FROM * seconds))
    if answers.errors or len(at) - first < MIN_KEPT:
        raise MeasurementFailed(f"{it.subject.name}: {len(at)} answers in {seconds:g} s, {answers.errors} failed")
    return _steady(answers, samples, first, len(at) - 1)


def fitting_count(it: Running, traffic: Traffic, seconds: float) -> int:
    """Estimate how many jobs keep the program under test busy for `seconds`, up to the workload's limit."""
    limit = it.conditions.workload.drained
    drain(it, traffic, _WARM_UP_JOBS)
    trial = drain(it, traffic, MIN_JOBS)
    return min(limit, max(MIN_JOBS, int(trial.jobs_per_s * seconds / (LAST - FIRST))))


def _watched(it: Running, traffic: Traffic) -> tuple[Drained, NDArray[np.float64]]:
    """Wait for all replies, while sampling the CPU time of the program under test and of the servers."""
    place, files = it.conditions.place, it.conditions.files
    meters = [Meter(it.pids), Meter(place.broker_pids), Meter(place.store_pids), Meter([files.pid] if files else [])]
    samples: list[tuple[float, ...]] = []
    answers: Drained | None = None
    while answers is None:
        samples.append((time.monotonic(), *(meter.read() for meter in meters)))
        answers = traffic.answers(_POLL_S)
    samples.append((time.monotonic(), *(meter.read(again=True) for meter in meters)))
    return answers, np.array(samples)


def _steady(answers: Drained, samples: NDArray[np.float64], first: int, last: int) -> Drain:
    at = answers.at
    jobs, seconds = last - first, at[last] - at[first]
    used = [
        float(np.interp(at[last], samples[:, 0], column) - np.interp(at[first], samples[:, 0], column))
        for column in samples[:, 1:].T
    ]
    return Drain(jobs, seconds, jobs / seconds, *(1e6 * value / jobs for value in used))
