"""Measure latency in an open loop: at 70 % of capacity, and at increasing loads."""

import time
from collections import defaultdict
from collections.abc import Sequence
from statistics import median
from typing import Final

from bench.drain import drain, fitting_count, kept_full
from bench.figures import Document, spread
from bench.latency import curve, merged, percentile_ms
from bench.options import Options
from bench.processes import paused
from bench.requests import OpenLoop
from bench.setting import Setting, say
from bench.subjects import HEIMDALL, Conditions, Running, Subject, running
from bench.traffic import Traffic

CONNECTIONS: Final = 100
SHARE: Final = 0.7
OUTSTANDING: Final = 256
"""Number of waiting jobs while capacity is measured under load: twice the worker's prefetch count."""
_WARM_UP_S: Final = 1.0
_EMPTY_S: Final = 20.0
_POLL_S: Final = 0.2


def service_level(given: Setting) -> Document:
    """Measure the worker at 70 % of its capacity, over 100 connections."""
    with running(HEIMDALL, Conditions(given.place, given.workload, f"heimdall.bench-{HEIMDALL.name}-sla")) as it:
        found = _capacity(it, given.traffic, given.options)
        rate = SHARE * found["jobs_per_s"]
        runs = [_open_loop(it, given.traffic, rate, given.options.sla_s) for _ in range(given.options.repeats)]
    document = found | _document(rate, runs)
    say(
        f"{given.workload.name:8} at {rate:.0f} jobs/s over {CONNECTIONS} connections: "
        f"p95 {document['p95_ms']['median']:.1f} ms, p99 {document['p99_ms']['median']:.1f} ms, "
        f"success {document['success']:.4f}"
    )
    return document


def sweep(given: Setting, subjects: Sequence[Subject]) -> Document:
    """Measure throughput and latency of several subjects at increasing loads, relative to the worker's capacity."""
    with running(HEIMDALL, Conditions(given.place, given.workload, f"heimdall.bench-{HEIMDALL.name}-capacity")) as it:
        capacity = _capacity(it, given.traffic, given.options)["jobs_per_s"]
    rates = [share * capacity for share in given.options.sweep]
    runs: dict[tuple[str, float], list[OpenLoop]] = defaultdict(list)
    for subject in [*subjects] * given.options.repeats:
        with running(subject, Conditions(given.place, given.workload, f"heimdall.bench-{subject.name}-sweep")) as it:
            for rate in rates:
                runs[subject.name, rate].append(_open_loop(it, given.traffic, rate, given.options.sweep_s))
    found = {subject.name: [_step(rate, runs[subject.name, rate]) for rate in rates] for subject in subjects}
    for name, steps in found.items():
        say(f"{given.workload.name:8} {name:16} p95 at rising loads: {', '.join(map(_brief, steps))}")
    return {"capacity_jobs_per_s": capacity, "connections": CONNECTIONS, "subjects": found}


def _capacity(it: Running, traffic: Traffic, options: Options) -> Document:
    """The worker's capacity: its throughput on a drained queue or under load, whichever is lower.

    With few cores, the load generator needs a part of them, and the machine could not offer a higher rate.
    """
    count = fitting_count(it, traffic, options.drain_s)
    drained = median(drain(it, traffic, count).jobs_per_s for _ in range(options.repeats))
    kept = median(_under_load(it, traffic, 2 * options.drain_s) for _ in range(options.repeats))
    return {"drained_jobs_per_s": drained, "under_load_jobs_per_s": kept, "jobs_per_s": min(drained, kept)}


def _under_load(it: Running, traffic: Traffic, seconds: float) -> float:
    with paused(it.pids, it.conditions.place.amqp_port):  # Answers before the measurement would not be replaced.
        traffic.fill(it.address, OUTSTANDING)
    kept = kept_full(it, traffic, seconds)
    _until_empty(it)
    return kept.jobs_per_s


def _open_loop(it: Running, traffic: Traffic, rate: float, seconds: float) -> OpenLoop:
    traffic.open_loop(it.address, rate, _WARM_UP_S, CONNECTIONS)
    one = traffic.open_loop(it.address, rate, seconds, CONNECTIONS)
    _until_empty(it)
    it.check()
    return one


def _step(rate: float, runs: Sequence[OpenLoop]) -> Document:
    """Throughput and latency of repeated runs at one offered load."""
    histograms = [merged([one.histogram]) for one in runs]
    percentiles = {
        f"p{percent:g}_ms": spread(percentile_ms(histogram, percent) for histogram in histograms)
        for percent in (50, 95, 99, 99.9)
    }
    return {
        "offered_jobs_per_s": rate,
        "answered_jobs_per_s": spread(one.on_time / one.seconds for one in runs),
        "success": sum(one.answered for one in runs) / sum(one.sent for one in runs),
        **percentiles,
    }


def _document(rate: float, runs: Sequence[OpenLoop]) -> Document:
    together = merged([one.histogram for one in runs])
    latency_ms, fraction = curve(together)
    return _step(rate, runs) | {
        "connections": CONNECTIONS,
        "seconds": runs[0].seconds,
        "sent": sum(one.sent for one in runs),
        "generator_late_p99_ms": spread(one.late_p99_ms for one in runs),
        "histogram": together.encode().decode(),
        "curve": {"latency_ms": latency_ms, "fraction": fraction},
    }


def _until_empty(it: Running) -> None:
    """Wait until the subject has emptied its queue. Remaining jobs are deleted, so that the next load starts clean."""
    place, queue = it.conditions.place, it.address.queue
    ends = time.monotonic() + _EMPTY_S
    while place.waiting(queue) and time.monotonic() < ends:
        time.sleep(_POLL_S)
    place.purge(queue)
    time.sleep(_POLL_S)
    place.forget_results()


def _brief(step: Document) -> str:
    return f"{step['offered_jobs_per_s']:.0f}/s {step['p95_ms']['median']:.0f} ms"
