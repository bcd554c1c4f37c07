"""Compute a worker's rates and percentiles from two scrapes of its `/metrics` endpoint."""

from collections.abc import Mapping
from dataclasses import dataclass
from math import inf
from typing import Final

from prometheus_client.parser import text_string_to_metric_families

Labels = frozenset[tuple[str, str]]
P95: Final = 0.95


@dataclass(frozen=True, slots=True)
class Reading:
    """One reading of a worker's `/metrics`.

    Attributes:
        at: time of the reading, monotonic seconds.
        samples: name → labels → value.
    """

    at: float
    samples: Mapping[str, Mapping[Labels, float]]

    def total(self, name: str, **labels: str) -> float:
        """Return the sum of a metric's series that have these labels, or 0 if there are none."""
        wanted = labels.items()
        return sum(value for found, value in self.samples.get(name, {}).items() if wanted <= dict(found).items())

    def labels(self, name: str) -> list[dict[str, str]]:
        """Return the labels of each non-zero series of a metric."""
        return [dict(found) for found, value in self.samples.get(name, {}).items() if value]

    def buckets(self, name: str) -> dict[float, float]:
        """Return a histogram's cumulative counts by upper bound, summed over all its series."""
        counts: dict[float, float] = {}
        for labels, value in self.samples.get(f"{name}_bucket", {}).items():
            bound = float(dict(labels)["le"])
            counts[bound] = counts.get(bound, 0.0) + value
        return counts


def read_metrics(text: str, at: float) -> Reading:
    """Read the Prometheus text format.

    Raises:
        ValueError: the text is not valid, or not from a Heimdall worker.
    """
    samples: dict[str, dict[Labels, float]] = {}
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            samples.setdefault(sample.name, {})[frozenset(sample.labels.items())] = sample.value
    if "heimdall_jobs_total" not in samples and "heimdall_deliveries_total" not in samples:
        raise ValueError(
            "this URL serves no Heimdall worker metrics: give the address of a worker's HTTP server "
            "(HEIMDALL_HTTP_PORT)"
        )
    return Reading(at, samples)


@dataclass(frozen=True, slots=True)
class WorkerRates:
    """A worker's throughput and latency between two scrapes.

    Attributes:
        name: the worker's name, or None if it is unknown or the worker has several processes.
        serving: the version served in each role.
        p95_ms: 95th percentile of the time from delivery to result, or None if there were no results.
    """

    name: str | None
    consuming: bool
    serving: Mapping[str, str]
    jobs_per_s: float
    errors_per_s: float
    p95_ms: float | None
    in_flight: int


def figures(before: Reading, after: Reading) -> WorkerRates:
    """Compute a worker's rates and latency between two scrapes, allowing for counter resets."""
    seconds = max(after.at - before.at, 1e-9)
    quantile = histogram_quantile(P95, _grown(before, after, "heimdall_job_seconds"))
    names = after.labels("heimdall_worker_info")
    return WorkerRates(
        name=names[0].get("worker") if len(names) == 1 else None,  # Several processes show their sums.
        consuming=after.total("heimdall_consuming") > 0,
        serving={found["alias"].lower(): found["version"] for found in after.labels("heimdall_model_info")},
        jobs_per_s=_growth(before.total("heimdall_jobs_total"), after.total("heimdall_jobs_total")) / seconds,
        errors_per_s=_growth(
            before.total("heimdall_jobs_total", outcome="error"), after.total("heimdall_jobs_total", outcome="error")
        )
        / seconds,
        p95_ms=None if quantile is None else 1000 * quantile,
        in_flight=int(after.total("heimdall_in_flight")),
    )


def histogram_quantile(share: float, buckets: Mapping[float, float]) -> float | None:
    """Estimate a quantile by linear interpolation within its bucket, like Prometheus.

    Args:
        share: the quantile, between 0 and 1.
        buckets: cumulative counts keyed by upper bound.

    Returns:
        None if the histogram is empty; the largest finite bound if the value exceeds it.
    """
    bounds = sorted(buckets)
    if not bounds or not buckets[bounds[-1]]:
        return None
    rank = share * buckets[bounds[-1]]
    lower, below = 0.0, 0.0
    for bound in bounds:
        count = buckets[bound]
        if count >= rank:
            if bound == inf:
                return lower
            return lower + (bound - lower) * (rank - below) / max(count - below, 1e-12)
        lower, below = bound, count
    return lower


def _grown(before: Reading, after: Reading, name: str) -> dict[float, float]:
    old = before.buckets(name)
    new = after.buckets(name)
    restarted = any(count < old.get(bound, 0.0) for bound, count in new.items())
    return new if restarted else {bound: count - old.get(bound, 0.0) for bound, count in new.items()}


def _growth(before: float, after: float) -> float:
    return after if after < before else after - before
