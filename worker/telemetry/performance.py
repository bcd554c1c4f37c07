"""Latencies and errors of each serving version for `/model/performance`, available without Prometheus."""

from collections import Counter, defaultdict, deque
from collections.abc import Iterable, Sequence
from functools import partial
from itertools import chain
from typing import Final, Self

import numpy as np

_REMEMBERED: Final = 10_000
_TRUTHS_REMEMBERED: Final = 1_000

Scored = tuple[float, bool]
"""A fix's error in metres, and whether its 95 % ellipse holds the truth."""


class Performance:
    """The most recent job latencies of each version, and its most recent errors on jobs with a truth."""

    def __init__(self) -> None:
        self._latencies: dict[str, deque[float]] = defaultdict(partial(deque, maxlen=_REMEMBERED))
        self._counts: Counter[str] = Counter()
        self._truths: dict[str, deque[Scored]] = defaultdict(partial(deque, maxlen=_TRUTHS_REMEMBERED))
        self._truth_counts: Counter[str] = Counter()

    def record(self, version: str, latencies_s: Iterable[float], samples: int) -> None:
        """Record settled jobs: the time since the delivery of each, and their located samples in total."""
        self._latencies[version].extend(latencies_s)
        self._counts[version] += samples

    def record_truths(self, version: str, fixes: Sequence[Scored]) -> None:
        """Record fixes that have a truth."""
        self._truths[version].extend(fixes)
        self._truth_counts[version] += len(fixes)

    def truths(self) -> dict[str, tuple[int, list[Scored]]]:
        """Number of fixes with a truth, and the last of them, by version. Input of `of`."""
        return {version: (self._truth_counts[version], list(fixes)) for version, fixes in self._truths.items()}

    def latencies(self) -> dict[str, tuple[int, list[float]]]:
        """Number of located samples, and latencies of the last jobs in seconds, by version. Input of `of`."""
        return {version: (self._counts[version], list(latencies)) for version, latencies in self._latencies.items()}

    @classmethod
    def of(
        cls,
        processes: Iterable[dict[str, tuple[int, list[float]]]],
        truths: Iterable[dict[str, tuple[int, list[Scored]]]] = (),
    ) -> Self:
        """Merge the `latencies` and `truths` of several processes."""
        together = cls()
        for version, (count, latencies) in chain.from_iterable(found.items() for found in processes):
            together._latencies.setdefault(version, deque()).extend(latencies)
            together._counts[version] += count
        for version, (count, fixes) in chain.from_iterable(found.items() for found in truths):
            together._truths.setdefault(version, deque()).extend(fixes)
            together._truth_counts[version] += count
        return together

    def retire(self, version: str) -> None:
        """Forget a version."""
        for figures in (self._latencies, self._counts, self._truths, self._truth_counts):
            figures.pop(version, None)

    def summary(self, version: str) -> dict[str, float | int | None]:
        """Number of located samples; the last jobs' latency and accuracy, None without any such job."""
        latencies = self._latencies.get(version)
        mean_ms = round(1000 * sum(latencies) / len(latencies), 3) if latencies else None
        figures = np.percentile(list(latencies), (50, 95, 99)) * 1000 if latencies else (None, None, None)
        names = ("latency_p50_ms", "latency_p95_ms", "latency_p99_ms")
        percentiles = {n: None if f is None else round(float(f), 3) for n, f in zip(names, figures, strict=True)}
        return {
            "inference_count": self._counts[version],
            "avg_latency_ms": mean_ms,
            **percentiles,
            **self._accuracy(version),
        }

    def _accuracy(self, version: str) -> dict[str, float | int | None]:
        figures: Sequence[float | None] = [None] * 3
        if fixes := self._truths.get(version):
            errors_m, covered = np.array(fixes).T
            figures = np.round([*np.percentile(errors_m, (50, 90)), covered.mean()], 3).tolist()
        names = ("truth_error_p50_m", "truth_error_p90_m", "truth_coverage95")
        return {"truth_count": self._truth_counts[version], **dict(zip(names, figures, strict=True))}
