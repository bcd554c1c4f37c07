"""Compute the ratios and targets of the benchmark from the medians of a report. Pure."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from bench.figures import Document, best, middle, quotient

WORKER: Final = "heimdall"
SCRIPT: Final = "plain_script"
BARE: Final = "bare_worker"


def ratios(report: Mapping[str, Any]) -> dict[str, Document]:
    """The ratios of each workload; None for those that were not measured."""
    return {name: _of_workload(document, report, name) for name, document in report["workloads"].items()}


def _of_workload(document: Mapping[str, Any], report: Mapping[str, Any], name: str) -> Document:
    sla = document.get("sla", {})
    return compared(document, WORKER) | {
        "p95_ms_at_70_percent": middle(sla, "p95_ms"),
        "p99_ms_at_70_percent": middle(sla, "p99_ms"),
        "success": sla.get("success"),
        "batching_gain": middle(report, "batching", name, "gain"),
        "hit_cpu_over_miss": middle(report, "hits", name, "cpu_over_miss"),
    }


def compared(document: Mapping[str, Any], subject: str) -> Document:
    """The ratios of a subject to script, floors and peers on one workload; None for those that were not measured."""
    subjects, floors = document.get("subjects", {}), document.get("floors", {})
    paths = (("drain", "cpu_us"), ("drain", "jobs_per_s"), ("idle_ms",))
    cpu, rate, idle = (middle(subjects, subject, *path) for path in paths)
    peers = [s for s in subjects.values() if s["kind"] in {"queue", "serving"}]
    return {
        "cpu_per_job_over_plain_script": quotient(cpu, middle(subjects, SCRIPT, "drain", "cpu_us")),
        "cpu_per_job_over_floors": quotient(cpu, floors_us(floors, subjects)),
        "throughput_over_best_queue_peer": quotient(rate, _best_rate(peers, "queue")),
        "throughput_over_best_serving_peer": quotient(rate, _best_rate(peers, "serving")),
        "idle_p50_over_floor": quotient(idle, lone_floor_ms(floors, subjects)),
        "idle_p50_over_best_peer": quotient(idle, best((middle(peer, "idle_ms") for peer in peers), min)),
    }


def floors_us(floors: Mapping[str, Any], subjects: Mapping[str, Any]) -> float | None:
    """Sum of the floors (a), (b) and (c), µs per job."""
    parts = [
        middle(floors, "compute_us"),
        middle(subjects, "floor_amqp", "drain", "cpu_us"),
        middle(floors, "redis_us"),
    ]
    known = [part for part in parts if part is not None]
    return sum(known) if len(known) == len(parts) else None


def lone_floor_ms(floors: Mapping[str, Any], subjects: Mapping[str, Any]) -> float | None:
    """Sum of features and ONNX, one AMQP round trip, and one write to Redis, each measured alone, ms."""
    parts = [
        middle(floors, "lone_compute_ms"),
        middle(subjects, "floor_amqp", "idle_ms"),
        middle(floors, "lone_redis_ms"),
    ]
    known = [part for part in parts if part is not None]
    return sum(known) if len(known) == len(parts) else None


def _best_rate(peers: Sequence[Mapping[str, Any]], kind: str) -> float | None:
    return best((middle(peer, "drain", "jobs_per_s") for peer in peers if peer["kind"] == kind), max)


def fastest(document: Mapping[str, Any], kind: str) -> str | None:
    """Name of the peer of this kind with the highest throughput, or None."""
    rates = {
        name: middle(subject, "drain", "jobs_per_s")
        for name, subject in document.get("subjects", {}).items()
        if subject["kind"] == kind
    }
    known = {name: rate for name, rate in rates.items() if rate is not None}
    return max(known, key=lambda name: known[name]) if known else None


@dataclass(frozen=True, slots=True)
class Target:
    """A requirement on a measured value.

    Attributes:
        workload: workload of the ratio, or empty.
        ratio: name of the ratio, or of another figure.
        minimum: lower limit, or None.
        maximum: upper limit, or None.
    """

    workload: str
    ratio: str
    minimum: float | None = None
    maximum: float | None = None

    @property
    def name(self) -> str:
        """Display name."""
        return f"{self.workload} {self.ratio}".strip()

    def judge(self, value: float | None) -> bool | None:
        """Whether the value meets the target; None if it was not measured."""
        if value is None:
            return None
        return (self.minimum is None or value >= self.minimum) and (self.maximum is None or value <= self.maximum)


def _at_most(ratio: str, **limits: float) -> list[Target]:
    return [Target(workload, ratio, maximum=limit) for workload, limit in limits.items()]


def _at_least(ratio: str, **limits: float) -> list[Target]:
    return [Target(workload, ratio, minimum=limit) for workload, limit in limits.items()]


TARGETS: Final[tuple[Target, ...]] = (
    *_at_most("cpu_per_job_over_floors", tiny=0.85, narrow=0.95, network=1.0),
    *_at_most("cpu_per_job_over_plain_script", tiny=0.5, narrow=0.55, network=0.8),
    *_at_least("throughput_over_best_queue_peer", tiny=2.0, narrow=1.7, network=1.25),
    *_at_least("throughput_over_best_serving_peer", tiny=2.5, narrow=2.0, network=1.5, heavy=1.7),
    *_at_most("idle_p50_over_floor", tiny=1.3, narrow=1.3, network=1.3, heavy=1.3),
    *_at_most("idle_p50_over_best_peer", tiny=1.0, narrow=1.0, network=1.0, heavy=1.0),
    *_at_least("success", narrow=1.0, network=1.0),
    *_at_most("p95_ms_at_70_percent", narrow=60.0, network=60.0),
    *_at_most("p99_ms_at_70_percent", narrow=90.0, network=90.0),
    Target("heavy", "batching_gain", minimum=3.0),
    Target("network", "hit_rate", minimum=0.99),
    Target("network", "hit_cpu_over_miss", maximum=0.5),
    Target("", "two_workers", minimum=1.0),
)


def judged(report: Mapping[str, Any]) -> list[Document]:
    """All targets with their value. `held` says whether the target is met; None if it was not measured.

    `bare` is the bare worker's value, for comparison only.
    """
    found = []
    for target in TARGETS:
        value = _value(report, target)
        bounds = {"minimum": target.minimum, "maximum": target.maximum}
        bare = compared(report["workloads"].get(target.workload, {}), BARE).get(target.ratio)
        found.append({"name": target.name, **bounds, "value": value, "held": target.judge(value), "bare": bare})
    return found


def _value(report: Mapping[str, Any], target: Target) -> float | None:
    if target.ratio == "hit_rate":
        return middle(report, "hits", target.workload, "hit_rate")
    if target.ratio == "two_workers":
        return two_workers(report.get("scale", {}))
    value = report["ratios"].get(target.workload, {}).get(target.ratio)
    return None if value is None else float(value)


MIN_SPEEDUP: Final = 1.7
MAX_CPU_GROWTH: Final = 1.1


def two_workers(scale: Mapping[str, Any]) -> float | None:
    """Whether two workers scale as required, as 1.0 or 0.0.

    They must have 1.7 times the throughput of one worker. If there are too few cores for that, CPU time per job may
    grow by at most 10 %.
    """
    one, two = scale.get("workers", {}).get("1"), scale.get("workers", {}).get("2")
    speedup = quotient(middle(two, "jobs_per_s"), middle(one, "jobs_per_s"))
    growth = quotient(middle(two, "cpu_us"), middle(one, "cpu_us"))
    if speedup is None or growth is None:
        return None
    allowed = scale["cores"] >= CORES_FOR_TWO
    return float(speedup >= MIN_SPEEDUP if allowed else growth <= MAX_CPU_GROWTH)


CORES_FOR_TWO: Final = 6
"""Two workers with two threads each; broker and load generator with one each."""


def last_line(targets: Sequence[Mapping[str, Any]]) -> str:
    """The summary line at the end of a run."""
    held = [target for target in targets if target["held"]]
    missed = [target["name"].replace(" ", ".") for target in targets if target["held"] is False]
    unknown = sum(target["held"] is None for target in targets)
    line = f"bench: targets={len(targets)} held={len(held)} missed={len(missed)} not_measured={unknown}"
    return f"{line} missing: {', '.join(missed)}" if missed else line
