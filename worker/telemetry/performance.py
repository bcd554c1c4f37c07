"""Latencies of each serving version for `/model/performance`, available without Prometheus."""

from collections import Counter, defaultdict, deque
from collections.abc import Iterable
from functools import partial
from itertools import chain
from typing import Final, Self

import numpy as np

_REMEMBERED: Final = 10_000


class Performance:
    """The most recent job latencies of each version."""

    def __init__(self) -> None:
        self._latencies: dict[str, deque[float]] = defaultdict(partial(deque, maxlen=_REMEMBERED))
        self._counts: Counter[str] = Counter()

    def record(self, version: str, latencies_s: Iterable[float], samples: int) -> None:
        """Record settled jobs: the time since the delivery of each, and their located samples in total."""
        self._latencies[version].extend(latencies_s)
        self._counts[version] += samples

    def latencies(self) -> dict[str, tuple[int, list[float]]]:
        """Number of located samples, and latencies of the last jobs in seconds, by version. Input of `of`."""
        return {version: (self._counts[version], list(latencies)) for version, latencies in self._latencies.items()}

    @classmethod
    def of(cls, processes: Iterable[dict[str, tuple[int, list[float]]]]) -> Self:
        """Merge the `latencies` of several processes."""
        together = cls()
        for version, (count, latencies) in chain.from_iterable(found.items() for found in processes):
            together._latencies.setdefault(version, deque()).extend(latencies)
            together._counts[version] += count
        return together

    def retire(self, version: str) -> None:
        """Forget a version."""
        self._latencies.pop(version, None)
        self._counts.pop(version, None)

    def summary(self, version: str) -> dict[str, float | int | None]:
        """Number of located samples; mean and percentiles of the last jobs' latency in ms, None without any job."""
        latencies = self._latencies.get(version)
        mean_ms = round(1000 * sum(latencies) / len(latencies), 3) if latencies else None
        figures = np.percentile(list(latencies), (50, 95, 99)) * 1000 if latencies else (None, None, None)
        names = ("latency_p50_ms", "latency_p95_ms", "latency_p99_ms")
        percentiles = {n: None if f is None else round(float(f), 3) for n, f in zip(names, figures, strict=True)}
        return {"inference_count": self._counts[version], "avg_latency_ms": mean_ms, **percentiles}
