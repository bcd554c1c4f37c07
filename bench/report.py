"""Turn the turns of a run into paired ratios with intervals, judge the targets, and write the tables. Pure."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import numpy as np

Turns = dict[str, dict[str, list[float]]]
"""Subject → figure → its value in each round."""
Measured = Mapping[str, Turns]
"""By workload."""

WORKER: Final = "heimdall"
COMMIT_PREFIX: Final = "at-"
"""Begins the name of a subject that is the worker of another commit."""
THROUGHPUT: Final = {"timing": 1.1, "network": 1.1, "tiny": 1.3, "resnet": 0.95}
"""Least throughput over the fastest peer. On `resnet` the target is to be level, which is read as within 5 %."""
CPU: Final = {"timing": 0.7, "builtin": 1.2}
"""Greatest CPU time per job over that of the released worker on `timing`."""
OVERLOADED: Final = 0.95
OWN_CORES: Final = "own_cores_"
"""Begins the names of figures that were measured while the worker had half of the cores to itself."""
P95_MS: Final = 500.0
_RESAMPLES: Final = 10_000


class Estimate(NamedTuple):
    """A median with its 95 % bootstrap interval."""

    value: float
    low: float
    high: float

    def __str__(self) -> str:
        digits = 2 if self.high < 10 else 0
        return f"{self.value:,.{digits}f} ({self.low:,.{digits}f} to {self.high:,.{digits}f})"

    def verdict(self, *, least: float = -np.inf, most: float = np.inf) -> str:
        """A target is met or missed only if the whole interval says so."""
        if least <= self.low and self.high <= most:
            return "met"
        return "missed" if self.high < least or self.low > most else "undecided"


def estimate(values: Sequence[float], over: Sequence[float] | None = None) -> Estimate:
    """The median of values, or of their ratios to those of the same rounds."""
    found = np.array(values) / (1 if over is None else np.array(over))
    medians = np.median(np.random.default_rng(0).choice(found, (_RESAMPLES, len(found))), axis=1)
    return Estimate(float(np.median(found)), *np.quantile(medians, [0.025, 0.975]).tolist())


def table(measured: Measured) -> str:
    """The worker's figures, and its throughput over each peer's."""
    peers = list(dict.fromkeys(name for turns in measured.values() for name in _peers(turns)))
    rows = [["workload", "jobs/s", "CPU per job, µs", "RabbitMQ's", *(f"over {name}" for name in peers)]]
    for workload, turns in measured.items():
        own = turns[WORKER]
        medians = [f"{np.median(own[figure]):,.0f}" for figure in ("jobs_per_s", "cpu_us", "broker_cpu_us")]
        ratios = [estimate(own["jobs_per_s"], turns[one]["jobs_per_s"]) if one in turns else "-" for one in peers]
        rows.append([workload, *medians, *map(str, ratios)])
    return _markdown(rows)


def targets(measured: Measured) -> list[tuple[str, str, Estimate, str]]:
    """Workload, description, figure and verdict of each target that was measured."""
    return [(workload, *row) for workload, turns in measured.items() for row in _targets(workload, turns)]


def target_table(measured: Measured) -> str:
    """The targets, with the missed ones in bold."""
    rows = [[*row[:2], str(row[2]), "**missed**" if row[3] == "missed" else row[3]] for row in targets(measured)]
    return _markdown([["workload", "target", "measured", "verdict"], *rows])


def _targets(workload: str, turns: Turns) -> Iterator[tuple[str, Estimate, str]]:
    own, peers = turns[WORKER], _peers(turns)
    for name in turns:
        if name.startswith(COMMIT_PREFIX) and workload in CPU:
            found, commit = estimate(own["cpu_us"], turns[name]["cpu_us"]), name.removeprefix(COMMIT_PREFIX)
            yield f"CPU per job ≤ {CPU[workload]} times {commit}'s on timing", found, found.verdict(most=CPU[workload])
    if peers and workload in THROUGHPUT:
        found = min(estimate(own["jobs_per_s"], turns[name]["jobs_per_s"]) for name in peers)
        yield (
            f"jobs/s ≥ {THROUGHPUT[workload]} times the fastest peer's",
            found,
            found.verdict(least=THROUGHPUT[workload]),
        )
    if "p95_ms" not in own:
        return
    texts = {"": f"at 120 % load, jobs/s ≥ {OVERLOADED} times the peak", OWN_CORES: "the same, on cores of its own"}
    for prefix, text in texts.items():
        if f"{prefix}peak_jobs_per_s" in own:
            found = estimate(own[f"{prefix}overloaded_jobs_per_s"], own[f"{prefix}peak_jobs_per_s"])
            yield text, found, found.verdict(least=OVERLOADED)
    found = estimate(own["p95_ms"])
    yield f"at 70 % load, p95 ≤ {P95_MS:g} ms", found, found.verdict(most=P95_MS)
    if peers:
        found = max(estimate(own["p95_ms"], turns[name]["p95_ms"]) for name in peers)
        yield "at that rate, p95 ≤ 1 times the best peer's", found, found.verdict(most=1)


def _peers(turns: Turns) -> list[str]:
    return [name for name in turns if name != WORKER and not name.startswith(COMMIT_PREFIX)]


def _markdown(rows: Sequence[Sequence[str]]) -> str:
    return "".join(f"| {' | '.join(row)} |\n" for row in [rows[0], ["---"] * len(rows[0]), *rows[1:]])
