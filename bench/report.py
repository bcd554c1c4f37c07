"""Compute paired ratios with confidence intervals from benchmark trials, and format them as tables."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import numpy as np

Turns = dict[str, dict[str, list[float]]]
"""Measurements keyed by program name and then by metric name, with one value per benchmark round."""
Measured = Mapping[str, Turns]
"""All measurements of a benchmark run, keyed by workload name."""

WORKER: Final = "heimdall"
WORKER_UNQUANTISED: Final = "unquantised"
"""The name of the worker that runs the original of a quantised model."""
COMMIT_PREFIX: Final = "at-"
"""The name prefix of a benchmarked worker that runs the code of another git commit."""
OWN_CORES: Final = "own_cores_"
"""The name prefix of metrics that were measured with half of the cores reserved for the worker."""
_RESAMPLES: Final = 10_000


class Estimate(NamedTuple):
    """A median with its 95 % bootstrap interval."""

    value: float
    low: float
    high: float

    def __str__(self) -> str:
        digits = 2 if self.high < 10 else 0
        return f"{self.value:,.{digits}f} ({self.low:,.{digits}f} to {self.high:,.{digits}f})"


def estimate(values: Sequence[float], over: Sequence[float] | None = None) -> Estimate:
    """Compute the median of `values`, with a bootstrap confidence interval.

    If `over` is given, each value is first divided by the corresponding element of `over`.
    """
    found = np.array(values) / (1 if over is None else np.array(over))
    medians = np.median(np.random.default_rng(0).choice(found, (_RESAMPLES, len(found))), axis=1)
    return Estimate(float(np.median(found)), *np.quantile(medians, [0.025, 0.975]).tolist())


def table(measured: Measured) -> str:
    """Format a table of the worker's throughput, CPU time, and speed-up over each competing framework."""
    peers = list(dict.fromkeys(name for turns in measured.values() for name in _peers(turns)))
    costs = ["worker's CPU per job, µs", "RabbitMQ's CPU per job, µs"]
    rows = [["workload", "jobs/s", *costs, *(f"speed-up over {name}" for name in peers)]]
    for workload, turns in measured.items():
        own = turns[WORKER]
        medians = [f"{np.median(own[figure]):,.0f}" for figure in ("jobs_per_s", "cpu_us", "broker_cpu_us")]
        ratios = [estimate(own["jobs_per_s"], turns[peer]["jobs_per_s"]) if peer in turns else "-" for peer in peers]
        rows.append([workload, *medians, *map(str, ratios)])
    return markdown(rows)


def quantisation_note(measured: Measured) -> str:
    """Say what quantising gains on each quantised workload, and that the peers gain too. It is empty without one."""
    return "".join(
        f"On *{workload}*, the worker's throughput is "
        f"{estimate(turns[WORKER]['jobs_per_s'], turns[WORKER_UNQUANTISED]['jobs_per_s'])} times that with the "
        "original model.\nThe quantised file is plain ONNX: the peers can run it too, and do so in that row.\n"
        for workload, turns in measured.items()
        if WORKER_UNQUANTISED in turns
    )


def file_store_note(measured: Measured) -> str:
    """Say what the store costs on each workload whose jobs list URLs. It is empty without one."""
    costs_us = {workload: np.median(turns[WORKER].get("files_cpu_us", [0])) for workload, turns in measured.items()}
    return "".join(
        f"On *{workload}*, the store takes {cost_us:,.0f} µs of CPU time per job.\n"
        for workload, cost_us in costs_us.items()
        if cost_us
    )


def commit_table(measured: Measured) -> str:
    """Format a table of CPU time per job relative to other commits. It is empty if no other commit was measured."""
    rows = [
        [workload, name.removeprefix(COMMIT_PREFIX), str(estimate(turns[WORKER]["cpu_us"], turns[name]["cpu_us"]))]
        for workload, turns in measured.items()
        for name in turns
        if name.startswith(COMMIT_PREFIX)
    ]
    return markdown([["workload", "commit", "CPU per job over that commit's"], *rows]) if rows else ""


def load_table(measured: Measured) -> str:
    """Format a table of latency and overload results, with one column per workload. It is empty without load tests."""
    columns = {workload: dict(_under_load(turns)) for workload, turns in measured.items() if "p95_ms" in turns[WORKER]}
    figures = dict.fromkeys(figure for column in columns.values() for figure in column)
    rows = [[figure, *(str(column.get(figure, "-")) for column in columns.values())] for figure in figures]
    return markdown([["under load", *columns], *rows]) if rows else ""


def _under_load(turns: Turns) -> Iterator[tuple[str, Estimate]]:
    own = turns[WORKER]
    yield "p95 at 70 % load, ms", estimate(own["p95_ms"])
    yield "jobs per batch at that load", estimate(own["batch_size"])
    for name in _peers(turns):
        yield f"p95 relative to {name}", estimate(own["p95_ms"], turns[name]["p95_ms"])
    for prefix, cores in {"": "all share the cores", OWN_CORES: "the worker has half of the cores to itself"}.items():
        text = f"throughput at 120 % load relative to the peak, if {cores}"
        if f"{prefix}peak_jobs_per_s" in own:
            yield text, estimate(own[f"{prefix}overloaded_jobs_per_s"], own[f"{prefix}peak_jobs_per_s"])


def _peers(turns: Turns) -> list[str]:
    return [name for name in turns if name not in {WORKER, WORKER_UNQUANTISED} and not name.startswith(COMMIT_PREFIX)]


def markdown(rows: Sequence[Sequence[str]]) -> str:
    """Format rows as a Markdown table, using the first row as the header."""
    return "".join(f"| {' | '.join(row)} |\n" for row in [rows[0], ["---"] * len(rows[0]), *rows[1:]])
