"""Measurements of the worker alone: gain by batching, cost of a cache hit, several workers, long queues."""

from contextlib import ExitStack
from typing import Any

from bench.drain import Drain, drain, fitting_count, kept_full
from bench.figures import DRAIN_FIGURES, Document, spread, spreads
from bench.machine import cores
from bench.requests import Address
from bench.setting import Setting, say
from bench.subjects import HEIMDALL, MAX_BATCH, Conditions, Running, running


def batching(given: Setting) -> Document:
    """Compare the throughput with full batches and with single jobs, in turns."""
    ways = {size: {"max_batch": size} for size in (1, MAX_BATCH)}
    drains = _in_turns(given, ways)
    gains = [many.jobs_per_s / one.jobs_per_s for one, many in zip(drains[1], drains[MAX_BATCH], strict=True)]
    gain = spread(gains)
    say(f"{given.workload.name:8} batches of {MAX_BATCH}: {gain['median']:.2f} times the throughput of one by one")
    return {
        "gain": gain,
        "max_batch": {str(size): spreads(drains[size], DRAIN_FIGURES) for size in drains},
    }


def hits(given: Setting) -> Document:
    """Compare the CPU time of jobs with a known body and of jobs with a new one, both with the cache enabled."""
    hit: list[Drain] = []
    miss: list[Drain] = []
    with running(HEIMDALL, Conditions(given.place, given.workload, "heimdall.bench-hits", cache=True)) as it:
        count = fitting_count(it, given.traffic, given.options.drain_s)
        for _ in range(given.options.repeats):
            miss.append(drain(it, given.traffic, count))
            given.traffic.fill(it.address, 1, bodies=1)
            given.traffic.expect(1, 30.0)
            given.traffic.answers(30.0)
            hit.append(drain(it, given.traffic, count, bodies=1))
    over = [h.cpu_us / m.cpu_us for h, m in zip(hit, miss, strict=True)]
    rate = spread(one.hit_rate for one in hit)
    say(f"{given.workload.name:8} a hit costs {spread(over)['median']:.2f} of a miss, hit rate {rate['median']:.4f}")
    return {
        "cpu_over_miss": spread(over),
        "hit_rate": rate,
        "hit": spreads(hit, DRAIN_FIGURES),
        "miss": spreads(miss, DRAIN_FIGURES),
    }


def workers(given: Setting) -> Document:
    """Measure several workers on one queue."""
    ways = {number: {"processes": number} for number in given.options.workers}
    drains = _in_turns(given, ways)
    found = {str(number): spreads(drains[number], DRAIN_FIGURES) for number in drains}
    for number, document in found.items():
        say(
            f"{given.workload.name:8} {number} workers: {document['jobs_per_s']['median']:.0f} jobs/s, "
            f"{document['cpu_us']['median']:.0f} µs CPU per job"
        )
    return {"workload": given.workload.name, "cores": cores(), "workers": found}


def depths(given: Setting) -> Document:
    """Measure the cost of a job by the number of waiting jobs, in turns.

    A new job is published for each answer, so the number stays constant.
    """
    repeats = [{depth: _at_depth(given, depth) for depth in given.options.depths} for _ in range(given.options.repeats)]
    return {str(depth): spreads([drains[depth] for drains in repeats], DRAIN_FIGURES) for depth in given.options.depths}


def _at_depth(given: Setting, depth: int) -> Drain:
    conditions = Conditions(given.place, given.workload, f"heimdall.bench-depth-{depth}")
    given.place.declare(conditions.queue)
    given.traffic.fill(Address(conditions.queue, given.workload.name), depth)
    with running(HEIMDALL, conditions) as it:
        one = kept_full(it, given.traffic, 4 * given.options.drain_s)
    given.place.purge(conditions.queue)
    given.place.forget_results()
    say(
        f"{given.workload.name:8} {depth:7} waiting: {one.jobs_per_s:.0f} jobs/s, {one.cpu_us:.0f} µs "
        f"in the worker and {one.broker_cpu_us:.0f} µs in the broker per job"
    )
    return one


def _in_turns(given: Setting, ways: dict[int, dict[str, Any]]) -> dict[int, list[Drain]]:
    """Drain queues under several conditions, in turns. All workers run at the same time."""
    drains: dict[int, list[Drain]] = {key: [] for key in ways}
    with ExitStack() as exits:
        its: dict[int, tuple[Running, int]] = {}
        for key, changes in ways.items():
            conditions = Conditions(
                given.place, given.workload, f"heimdall.bench-way-{next(iter(changes))}-{key}", **changes
            )
            it = exits.enter_context(running(HEIMDALL, conditions))
            its[key] = it, fitting_count(it, given.traffic, given.options.drain_s)
        for _ in range(given.options.repeats):
            for key, (it, count) in its.items():
                drains[key].append(drain(it, given.traffic, count))
    return drains
