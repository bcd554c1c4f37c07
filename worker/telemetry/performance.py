"""Jobs, latency and accuracy of each serving version, available without Prometheus.

Each process records its own figures. `summarise` merges those of any number of processes.
"""

from collections import defaultdict, deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

import numpy as np

from heimdall.wire.control import Distribution, VersionFigures

_REMEMBERED: Final = 10_000
_TRUTHS_REMEMBERED: Final = 1_000
_BIN_RATIO: Final = 1.02
"""Ratio between the edges of a logarithmic bin. A few hundred such bins give percentiles accurate to 2 %."""

Scored = tuple[float, bool]
"""A fix's error in metres, and whether its 95 % ellipse contains the ground truth."""
Summary = dict[str, float | int | None]


@dataclass(slots=True)
class _Recorded:
    """Raw counters and recent measurements of one model version, from which `VersionFigures` are built."""

    jobs: int = 0
    errors: int = 0
    rescued: int = 0
    samples: int = 0
    truth_fixes: int = 0
    truth_no_fixes: int = 0
    latencies_s: deque[float] = field(default_factory=lambda: deque(maxlen=_REMEMBERED))
    scored: deque[Scored] = field(default_factory=lambda: deque(maxlen=_TRUTHS_REMEMBERED))


class Performance:
    """Collects one process's job, latency and accuracy statistics for each model version."""

    def __init__(self) -> None:
        self._versions: dict[str, _Recorded] = defaultdict(_Recorded)

    def count_jobs(self, version: str, *, located: int = 0, errors: int = 0, rescued: int = 0) -> None:
        """Count the jobs assigned to a model version. `rescued` counts canary jobs retried on the production model."""
        recorded = self._versions[version]
        recorded.jobs += located + errors + rescued
        recorded.errors += errors
        recorded.rescued += rescued

    def record(self, version: str, latencies_s: Iterable[float], samples: int) -> None:
        """Record the latencies of successful jobs, and the total number of fixes that these jobs produced."""
        recorded = self._versions[version]
        recorded.latencies_s.extend(latencies_s)
        recorded.samples += samples

    def record_truths(self, version: str, fixes: Sequence[Scored], no_fixes: int = 0) -> None:
        """Record a model version's accuracy on batch items with ground truth, and how many of them got no fix."""
        recorded = self._versions[version]
        recorded.scored.extend(fixes)
        recorded.truth_fixes += len(fixes)
        recorded.truth_no_fixes += no_fixes

    def retire(self, version: str) -> None:
        """Discard the statistics of a version that no longer serves."""
        self._versions.pop(version, None)

    def figures(self, *, exact: bool = False) -> dict[str, VersionFigures]:
        """Return the statistics of each version. Unless `exact` is set, values are binned to keep messages small."""
        distribution = _unbinned if exact else _binned
        return {
            version: VersionFigures(
                jobs=recorded.jobs,
                errors=recorded.errors,
                rescued=recorded.rescued,
                samples=recorded.samples,
                latencies_s=distribution(list(recorded.latencies_s)),
                truth_fixes=recorded.truth_fixes,
                truth_no_fixes=recorded.truth_no_fixes,
                truth_errors_m=distribution([error_m for error_m, _ in recorded.scored]),
                truth_covered=sum(covered for _, covered in recorded.scored),
            )
            for version, recorded in self._versions.items()
        }

    def document(self) -> dict[str, object]:
        """Return the unbinned statistics as JSON values, for merging by the HTTP front end."""
        return {version: figures.model_dump() for version, figures in self.figures(exact=True).items()}


def summarise(version: str, processes: Iterable[Mapping[str, VersionFigures]]) -> Summary:
    """Summarise a version's counts, latency and accuracy over several processes. Unmeasured values are None."""
    parts = [figures[version] for figures in processes if version in figures]
    latencies_ms = _Merged([part.latencies_s for part in parts], scale=1000.0)
    errors_m = _Merged([part.truth_errors_m for part in parts])
    fixes, no_fixes = sum(part.truth_fixes for part in parts), sum(part.truth_no_fixes for part in parts)
    return {
        "job_count": sum(part.jobs for part in parts),
        "error_count": sum(part.errors for part in parts),
        "rescued_count": sum(part.rescued for part in parts),
        "inference_count": sum(part.samples for part in parts),
        "avg_latency_ms": latencies_ms.mean(),
        "latency_p50_ms": latencies_ms.percentile(50),
        "latency_p95_ms": latencies_ms.percentile(95),
        "latency_p99_ms": latencies_ms.percentile(99),
        "truth_count": fixes,
        "truth_error_p50_m": errors_m.percentile(50),
        "truth_error_p90_m": errors_m.percentile(90),
        "truth_coverage95": _ratio(sum(part.truth_covered for part in parts), errors_m.count),
        "truth_no_fix_count": no_fixes,
        "truth_fix_rate": _ratio(fixes, fixes + no_fixes),
    }


class _Merged:
    """The union of several distributions, with each value multiplied by `scale`."""

    def __init__(self, parts: Sequence[Distribution], scale: float = 1.0) -> None:
        values = scale * np.array([value for part in parts for value in part.values])
        counts = np.array([count for part in parts for count in part.counts], dtype=np.int64)
        order = np.argsort(values)
        self._values, self._counts = values[order], counts[order]
        self.count = int(counts.sum())

    def mean(self) -> float | None:
        return _ratio(float(self._values @ self._counts), self.count)

    def percentile(self, percent: float) -> float | None:
        """Return a linearly interpolated percentile, as `numpy.percentile` would, or None if there are no values."""
        if not self.count:
            return None
        rank = (self.count - 1) * percent / 100
        neighbours = np.searchsorted(self._counts.cumsum(), [np.floor(rank), np.ceil(rank)], side="right")
        below, above = self._values[neighbours]
        return round(float(below + (above - below) * (rank % 1)), 3)


def _ratio(part: float, whole: int) -> float | None:
    return round(part / whole, 3) if whole else None


def _unbinned(values: list[float]) -> Distribution:
    return Distribution(values=values, counts=[1] * len(values))


def _binned(values: list[float]) -> Distribution:
    measured = np.array(values)
    with np.errstate(divide="ignore"):  # Zero gets a bin of its own.
        bins = np.floor(np.log(measured) / np.log(_BIN_RATIO))
    _, members, counts = np.unique(bins, return_inverse=True, return_counts=True)
    return Distribution(values=(np.bincount(members, measured) / counts).tolist(), counts=counts.tolist())
