"""Merge the Prometheus metrics of several processes.

Counters and histograms are summed. The sums keep the last values from dead processes and from retired model versions,
because Prometheus would treat a decrease as a counter reset and count everything twice. Gauges are merged as specified
in `ACROSS`.
"""

import os
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from math import isnan, nan
from statistics import fmean
from typing import Final

from prometheus_client import CollectorRegistry, Metric, generate_latest
from prometheus_client.registry import Collector
from prometheus_client.samples import Sample

Series = tuple[str, frozenset[tuple[str, str]]]
"""The metric name and labels that identify one Prometheus time series."""


def _mean(values: list[float]) -> float:
    """Return the mean of the values that have been measured."""
    return fmean([value for value in values if not isnan(value)] or [nan])


ACROSS: Final[Mapping[str, Callable[[list[float]], float]]] = {
    "heimdall_store_up": min,
    "heimdall_result_lifetime_seconds": min,
    "heimdall_result_ttl_seconds": min,
    "heimdall_registry_differs": max,
    "heimdall_stalled": max,
    "heimdall_standing_aside": max,
    "heimdall_model_info": max,
    "heimdall_provider_info": max,
    "heimdall_providers_missing": max,
    "heimdall_worker_info": max,
    "heimdall_assignment_info": max,
    "heimdall_beacon_last_fix_timestamp_seconds": max,
    "heimdall_receiver_participation_ratio": _mean,
    "heimdall_receiver_detection_ratio": _mean,
    "heimdall_receiver_exclusion_ratio": _mean,
    "heimdall_receiver_level_decibels": _mean,
    "heimdall_receiver_residual_seconds": _mean,
    "heimdall_receiver_fault": max,
    "redis_memory_bytes": max,
    "model_loaded": max,
    "model_accuracy_meters": max,
    "process_start_time_seconds": min,
    "process_max_fds": min,
}
"""The function that merges each gauge across processes. Gauges that are not listed are summed."""
_RATIO: Final = "cache_hit_rate"
_PROCESS_UP: Final = "heimdall_process_up"
_CREATED: Final = "_created"
_COUNTED: Final = frozenset({"counter", "histogram"})


@dataclass(frozen=True, slots=True)
class Snapshot:
    """Metrics of a process at one time, in a form that JSON can represent.

    Attributes:
        families: name, type, help text, and samples as name, labels, value.
    """

    pid: int
    families: list[tuple[str, str, str, list[tuple[str, dict[str, str], float | None]]]]


def snapshot(registry: CollectorRegistry) -> Snapshot:
    """Return a snapshot of a registry's metrics."""
    return Snapshot(
        os.getpid(),
        [
            (family.name, family.type, family.documentation, [sample[:3] for sample in family.samples])
            for family in registry.collect()
        ],
    )


class Sums(Collector):
    """Collector that sums the metrics of several processes, and keeps counters monotonic across restarts."""

    def __init__(self) -> None:
        self._counted: dict[str, tuple[int, Counter[Series]]] = {}  # By worker: process id and counters.
        self._before: Counter[Series] = Counter()  # Counters that have ended, with their process or on their own.
        self._latest: Sequence[Snapshot] = ()
        self._left_out: Sequence[str] = ()

    def render(self, found: Mapping[str, Snapshot], left_out: Sequence[str] = ()) -> bytes:
        """Merge new snapshots, and return the metrics in the Prometheus text format.

        Args:
            found: each worker's latest snapshot. A worker that is missing keeps its previous counter values.
            left_out: the workers that should have given a snapshot, but did not.
        """
        for worker, latest in found.items():
            pid, before = self._counted.get(worker, (latest.pid, Counter()))
            now = _counters(latest)
            ended = before.keys() - now.keys() if pid == latest.pid else before.keys()
            self._before.update({series: before[series] for series in ended})
            self._counted[worker] = (latest.pid, now)
        self._latest = list(found.values())
        self._left_out = left_out
        return generate_latest(self)

    def collect(self) -> Iterable[Metric]:
        """Return the merged metric families, as the `Collector` interface requires."""
        families: dict[str, Metric] = {}
        values: dict[str, dict[Series, list[float]]] = {}
        for name, kind, text, samples in (family for latest in self._latest for family in latest.families):
            families.setdefault(name, Metric(name, text, kind))
            for series, value in _series(samples):
                values.setdefault(name, {}).setdefault(series, []).append(value)
        for name, family in families.items():
            family.samples = [
                Sample(series[0], dict(series[1]), self._sum(family, series, found))
                for series, found in values.get(name, {}).items()
            ]
            if name == _PROCESS_UP:
                family.samples += [Sample(name, {"worker": worker}, 0.0) for worker in self._left_out]
        return families.values()

    @property
    def cache_hit_rate(self) -> float:
        """Fraction of cache hits since the start, 0 to 1."""
        hits, misses = (self._total((f"cache_{which}_total", frozenset())) for which in ("hits", "misses"))
        return hits / max(hits + misses, 1)

    def _sum(self, family: Metric, series: Series, found: list[float]) -> float:
        if series[0].endswith(_CREATED):
            return min(found)
        if family.type in _COUNTED:
            return self._total(series)
        if family.name == _RATIO:
            return self.cache_hit_rate
        return float(ACROSS.get(family.name, sum)(found))

    def _total(self, series: Series) -> float:
        return self._before[series] + sum(counted[series] for _, counted in self._counted.values())


def _series(samples: Iterable[tuple[str, dict[str, str], float | None]]) -> Iterable[tuple[Series, float]]:
    for name, labels, value in samples:
        yield (name, frozenset(labels.items())), nan if value is None else value  # JSON has no NaN.


def _counters(latest: Snapshot) -> Counter[Series]:
    counted = (samples for _, kind, _, samples in latest.families if kind in _COUNTED)
    found = (entry for samples in counted for entry in _series(samples))
    return Counter({series: value for series, value in found if not series[0].endswith(_CREATED)})
