"""The worker's Prometheus metrics.

Labels must have low cardinality, so never label by job or session. `worker.feedback.receivers.health` bounds the number
of receivers. A model version's series are removed when it is retired.

The `heimdall_*` metrics use base units. The attributes that start with `up_` (for "upstream") repeat some values under
the names that existing dashboards of the Heimdall system use.
"""

import collections
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import product
from typing import Any, Final, cast, get_args

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, ProcessCollector, generate_latest
from prometheus_client.metrics import MetricWrapperBase

from heimdall.wire.problems import ErrorCode
from heimdall.wire.result import Flag
from worker.telemetry.overload import GivenUp

# Prometheus interpolates within a bucket, so a quantile can be off by its width: about 25 % and 12 % with these steps.
_STEPS: Final = (1, 1.25, 1.6, 2, 2.5, 3, 4, 5, 6.3, 8)
_FINE_STEPS: Final = (1, 1.1, 1.25, 1.4, 1.6, 1.8, 2, 2.25, 2.5, 2.75, 3, 3.3, 3.6, 4, 4.5, 5, 5.6, 6.3, 7, 8, 9)


def _decades(lowest: int, highest: int, steps: Sequence[float] = _STEPS) -> tuple[float, ...]:
    """Return histogram bucket bounds from 10**lowest to 10**highest."""
    return (*(float(f"{step}e{power}") for power in range(lowest, highest) for step in steps), 10.0**highest)


SECONDS: Final = _decades(-4, 2)
QUEUE_SECONDS: Final = (0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, *_decades(-1, 4))
MILLISECONDS: Final = (0.5, 1.0, 2.0, 5.0, 10.0, 20.0, 50.0, 100.0, 200.0, 500.0, 1000.0, 2000.0, 5000.0, 30_000.0)
SIZES: Final = (*range(1, 33), 40, 48, 64, 80, 96, 128, 160, 192, 256, 384, 512, 768, 1024)
"""Bucket bounds of the batch size histograms.

Each size up to 32 has its own bucket. Prometheus interpolates quantiles within a bucket, so in this range the exact
batch size is the reported quantile rounded up.
"""
SQUARE_METRES: Final = _decades(-2, 11)
METRES: Final = _decades(-1, 6, _FINE_STEPS)
SIGMAS: Final = (0.1, 0.3, 1.0, 2.0, 3.0, 5.0, 10.0)
RATIOS: Final = (0.1, 0.3, 0.5, 0.8, 1.25, 2.0, 3.0, 10.0)
STAGES: Final = ("fetch", "queue", "decode", "features", "inference", "geometry", "store", "reply", "total")


def observe_all(histogram: Histogram, amounts: Iterable[float]) -> None:
    """Observe several values."""
    for amount in amounts:
        histogram.observe(amount)


@dataclass(frozen=True, slots=True)
class _Described:
    """Declaration of a metric, from which each `Metrics` instance creates the real metric."""

    kind: type[MetricWrapperBase]
    name: str
    text: str
    labels: tuple[str, ...]
    options: dict[str, Any]

    def make(self, registry: CollectorRegistry) -> MetricWrapperBase:
        return self.kind(self.name, self.text, self.labels, registry=registry, **self.options)


def counter(name: str, text: str, *labels: str) -> Counter:
    """Declare a counter. Each `Metrics` instance creates the actual metric from this declaration."""
    return cast("Counter", _Described(Counter, name, text, labels, {}))


def gauge(name: str, text: str, *labels: str) -> Gauge:
    """Define a gauge; see `counter`."""
    return cast("Gauge", _Described(Gauge, name, text, labels, {}))


def histogram(name: str, text: str, buckets: tuple[float, ...], *labels: str) -> Histogram:
    """Define a histogram; see `counter`."""
    return cast("Histogram", _Described(Histogram, name, text, labels, {"buckets": buckets}))


class Metrics:
    """The metrics of one process, with their own registry."""

    deliveries = counter("heimdall_deliveries", "Jobs delivered by the broker.")
    redeliveries = counter("heimdall_redeliveries", "Deliveries of jobs that had been delivered before.")
    jobs = counter("heimdall_jobs", "Finished jobs, by outcome (result or error).", "outcome")
    samples = counter("heimdall_samples", "Samples located, by model version.", "version")
    flags = counter("heimdall_flags", "Quality flags set on located samples.", "flag")
    errors = counter("heimdall_errors", "Failed jobs, by error reason if there is one, or else by error code.", "code")
    repeats = counter("heimdall_repeats", "Duplicate jobs answered with their stored outcome.")
    dead_letters = counter("heimdall_dead_letters", "Jobs copied to the dead-letter queue.", "code")
    undeliverable = counter(
        "heimdall_undeliverable_replies", "Replies that no queue accepted. Lost direct replies may go undetected."
    )
    unconfirmed = gauge(
        "heimdall_unconfirmed_messages", "Replies and events of acknowledged jobs whose confirm is overdue."
    )
    given_up = counter("heimdall_messages_given_up", "Replies and events that were given up without a confirm.")
    refused_messages = counter(
        "heimdall_refused_messages",
        "Dead letters that were not kept, and replies and events that exceeded the broker's size limit.",
        "message",
    )
    released = counter("heimdall_released", "Unfinished jobs that were requeued.")
    shed = counter(
        "heimdall_shed_jobs",
        "Urgent jobs given up because of overload: they expired in the worker, or a gateway refused them.",
    )
    batch_size = histogram("heimdall_batch_size", "Jobs per micro-batch.", SIZES)
    run_size = histogram("heimdall_run_size", "Samples per ONNX run.", SIZES)
    runs = counter("heimdall_onnx_runs", "ONNX runs, by model version.", "version")
    splits = counter("heimdall_batch_splits", "Failed ONNX runs that were split to isolate a faulty sample.")
    stage = histogram(
        "heimdall_stage_seconds",
        "Time that a job spends in each stage. `fetch` counts only jobs with a claim, including those that fail. "
        "`store` and `reply` are measured once per group of jobs that finish together. "
        "`total` equals heimdall_job_seconds.",
        SECONDS,
        "stage",
    )
    job = histogram(
        "heimdall_job_seconds",
        "Time from delivery to acknowledgement of a successful job, by model version.",
        SECONDS,
        "version",
    )
    queue_age = histogram(
        "heimdall_queue_age_seconds", "Time from publishing to delivery, for jobs with a timestamp.", QUEUE_SECONDS
    )
    priority_job = histogram(
        "heimdall_priority_job_seconds",
        "The same as heimdall_job_seconds, but by the job's priority.",
        SECONDS,
        "priority",
    )
    priority_queue_age = histogram(
        "heimdall_priority_queue_age_seconds",
        "The same as heimdall_queue_age_seconds, but by the job's priority.",
        QUEUE_SECONDS,
        "priority",
    )
    in_flight = gauge("heimdall_in_flight", "Jobs that are delivered but not yet acknowledged.")
    consuming = gauge("heimdall_consuming", "1 while the worker consumes jobs.")
    slow = gauge("heimdall_standing_aside", "1 while the worker is much slower than the others of its queue.")
    stalled = gauge(
        "heimdall_stalled",
        "1 while the worker holds jobs that have made no progress for a quarter of HEIMDALL_LIVE_TIMEOUT_S.",
    )
    cache = counter(
        "heimdall_cache_lookups",
        "Cache lookups by result and level (`front`: by raw input, `row`: by features).",
        "level",
        "result",
    )
    loop_lag = histogram("heimdall_event_loop_lag_seconds", "Delay with which the event loop wakes up.", SECONDS)
    log_dropped = counter("heimdall_log_lines_dropped", "Log lines dropped because standard error was blocked.")
    connects = counter("heimdall_broker_connects", "Sessions opened with the broker.")
    store_failures = counter("heimdall_store_failures", "Calls to Redis that failed.")
    store_up = gauge("heimdall_store_up", "1 while Redis accepts writes.")
    result_lifetime = gauge(
        "heimdall_result_lifetime_seconds", "Shortest TTL currently given to any publisher's new outcomes."
    )
    result_ttl = gauge("heimdall_result_ttl_seconds", "Configured TTL of outcomes (HEIMDALL_RESULT_TTL_S).")
    commands = counter("heimdall_commands", "Control commands by result.", "result")
    swaps = counter(
        "heimdall_model_swaps",
        "Changes of the serving model versions, by result. `failed` also counts failed reads of the registry.",
        "result",
    )
    registry_differs = gauge("heimdall_registry_differs", "1 while the serving versions differ from the registry.")
    rollbacks = counter("heimdall_model_rollbacks", "Model versions rolled back automatically, by role.", "alias")
    failures = counter("heimdall_model_failures", "Samples on which the model failed, by version.", "version")
    reruns = counter("heimdall_canary_reruns", "Jobs retried on production after the canary rejected or failed them.")
    compared_distance = histogram(
        "heimdall_compared_distance_meters",
        "Distance between the fixes of a canary or shadow and production's fixes for the same samples.",
        METRES,
        "version",
    )
    contradictions = counter(
        "heimdall_contradicting_fixes",
        "Compared fixes that are too far from production's for both ellipses to be right.",
        "version",
    )
    shadow_runs = counter("heimdall_shadow_samples", "Samples passed to the shadow version, by result.", "result")
    shadow_distance = histogram(
        "heimdall_shadow_distance_meters", "Distance between the shadow's fix and production's.", METRES
    )
    shadow_mahalanobis = histogram(
        "heimdall_shadow_mahalanobis",
        "Mahalanobis distance between the shadow's fix and production's, using production's covariance.",
        SIGMAS,
    )
    ellipse_area = histogram(
        "heimdall_ellipse_area_square_meters",
        "Area of each fix's 1-sigma ellipse, by version.",
        SQUARE_METRES,
        "version",
    )
    shadow_area = histogram("heimdall_shadow_area_ratio", "Ratio of the shadow's ellipse area to production's.", RATIOS)
    truth_jobs = counter("heimdall_truth_jobs", "Jobs with ground truth from trusted publishers, by result.", "result")
    truth_error = histogram(
        "heimdall_truth_error_meters", "Position error against the ground truth.", METRES, "version"
    )
    truth_covered = counter("heimdall_truth_covered", "Fixes whose 95 % ellipse contains the ground truth.", "version")
    truth_no_fix = counter("heimdall_truth_no_fix", "Samples with ground truth that got no fix.", "version")
    truth_ignored = counter(
        "heimdall_truth_ignored",
        "Jobs whose ground truth was ignored because the publisher is unknown or untrusted.",
        "cause",
    )
    beacon_fix = gauge(
        "heimdall_beacon_last_fix_timestamp_seconds",
        "Unix time of each publisher's last fix with ground truth.",
        "publisher",
    )
    kept = counter(
        "heimdall_kept_jobs",
        "Jobs selected for saving to HEIMDALL_KEEP_TO, by result. Only `kept` means that the job was saved.",
        "result",
    )
    receiver_participation = gauge(
        "heimdall_receiver_participation_ratio",
        "Fraction of the recent jobs within a receiver's range that include it.",
        "receiver",
    )
    receiver_detection = gauge(
        "heimdall_receiver_detection_ratio",
        "Fraction of a receiver's recent jobs in which it detects the signal.",
        "receiver",
    )
    receiver_exclusion = gauge(
        "heimdall_receiver_exclusion_ratio",
        "Fraction of a receiver's recent jobs in which it was excluded from the fix.",
        "receiver",
    )
    receiver_level = gauge(
        "heimdall_receiver_level_decibels",
        "A receiver's recent signal level minus the level expected from its distance and the other receivers.",
        "receiver",
    )
    receiver_residual = gauge(
        "heimdall_receiver_residual_seconds",
        "Median of a receiver's recent timing residuals. Positive means late.",
        "receiver",
    )
    receiver_fault = gauge(
        "heimdall_receiver_fault",
        "1 while a receiver is dead, or deviates from its usual behaviour.",
        "receiver",
        "kind",
    )
    receivers_unfollowed = counter(
        "heimdall_unfollowed_readings",
        "Receiver measurements that were dropped because the limit of tracked receivers is reached.",
    )
    model = gauge("heimdall_model_info", "1 for each serving model version.", "name", "version", "alias")
    providers = gauge(
        "heimdall_provider_info", "1 for each execution provider that the production model uses.", "provider"
    )
    missing = gauge(
        "heimdall_providers_missing",
        "Number of configured execution providers that the production model could not use.",
    )
    # Not `instance`: Prometheus adds a label of that name with the address it scraped.
    worker = gauge("heimdall_worker_info", "Always 1. The label gives the worker's name.", "worker")
    assignment = gauge(
        "heimdall_assignment_info",
        "Always 1. The labels give the worker's model and queue, even without a version.",
        "name",
        "queue",
    )
    process_up = gauge(
        "heimdall_process_up",
        "1 for each process whose figures are in this scrape, 0 for one that is left out.",
        "worker",
    )

    # `up_` stands for upstream: the names that existing dashboards of the Heimdall system use.
    up_inference = histogram(
        "inference_latency_ms", "Time from delivery to acknowledgement of a successful job.", MILLISECONDS
    )
    up_preprocessing = histogram(
        "preprocessing_latency_ms", "Time to decode a group of jobs and compute its features.", MILLISECONDS
    )
    up_onnx = histogram("onnx_latency_ms", "Time of an ONNX run.", MILLISECONDS)
    up_cache_hits = counter("cache_hits", "Samples answered from the cache.")
    up_cache_misses = counter("cache_misses", "Samples that had to be computed.")
    up_cache_hit_rate = gauge("cache_hit_rate", "Cache hit ratio since start-up.")
    up_redis_memory = gauge("redis_memory_bytes", "Memory that Redis uses.")
    up_requests = counter("inference_requests", "Jobs delivered.")
    up_errors = counter("inference_errors", "Jobs that ended with an error.", "error_type")
    up_active = gauge("inference_active_requests", "Jobs in progress.")
    up_reloads = counter("model_reloads", "Reloads that succeeded.")
    up_loaded = gauge("model_loaded", "1 while a model serves.")
    up_inferences = counter("model_inference_count", "Samples located.")
    up_accuracy = gauge("model_accuracy_meters", "Accuracy specified in the model card, or 0 if it has none.")

    def __init__(self) -> None:
        self.registry = CollectorRegistry()
        ProcessCollector(registry=self.registry)
        for attribute, described in vars(Metrics).items():
            if isinstance(described, _Described):
                setattr(self, attribute, described.make(self.registry))
        self.lately_given_up = GivenUp()
        self._begin()

    def _begin(self) -> None:
        """Create the series that must exist from the start, and cache the series that every job updates."""
        for code in ErrorCode:  # So that the rate of an error is defined from its first occurrence.
            self.errors.labels(str(code))
            self.dead_letters.labels(str(code))
        for message in ("dead_letter", "reply", "event"):
            self.refused_messages.labels(message)
        for flag in get_args(Flag):
            self.flags.labels(flag)
        for level, result in product(("front", "row"), ("hit", "miss")):
            self.cache.labels(level, result)
        for result in ("succeeded", "failed"):
            self.swaps.labels(result)
        for alias in ("production", "canary"):
            self.rollbacks.labels(alias)
        for result in ("scored", "no_fix", "repeated", "invalid", "dropped", "failed"):
            self.truth_jobs.labels(result)
        for cause in ("no_user_id", "untrusted"):
            self.truth_ignored.labels(cause)
        for result in ("kept", "over_memory", "over_quota", "failed"):
            self.kept.labels(result)
        # A lookup by label takes as long as the observation itself.
        self._stages = {name: self.stage.labels(name) for name in STAGES}
        self._outcomes = {name: self.jobs.labels(name) for name in ("result", "error")}
        priorities = {True: "urgent", False: "normal"}
        self._job_seconds = {urgent: self.priority_job.labels(name) for urgent, name in priorities.items()}
        self._queue_ages = {urgent: self.priority_queue_age.labels(name) for urgent, name in priorities.items()}
        self._hits = self._misses = 0

    def serving(self, parts: Iterable[tuple[str, str, str]], accuracy_m: object) -> None:
        """Export each serving model's name, version and alias, and the production model's stated accuracy."""
        self.model.clear()
        for name, version, alias in parts:
            self.model.labels(name, version, alias).set(1)
            for metric in self._by_version():  # A rate misses whatever a series has counted before its first scrape.
                metric.labels(version)
        self.up_accuracy.set(accuracy_m if isinstance(accuracy_m, int | float) else 0.0)

    def running_on(self, providers: Iterable[str], missing: int) -> None:
        """Export the production model's ONNX execution providers, and how many configured providers are unavailable."""
        self.providers.clear()
        for provider in providers:
            self.providers.labels(provider).set(1)
        self.missing.set(missing)

    def cache_result(self, hits: int, misses: int) -> None:
        """Count cache hits and misses, one per batch item."""
        self._hits += hits
        self._misses += misses
        self.up_cache_hits.inc(hits)
        self.up_cache_misses.inc(misses)
        self.up_cache_hit_rate.set(self.cache_hit_rate)

    @property
    def cache_counts(self) -> tuple[int, int]:
        """The numbers of cache hits and of lookups since the start."""
        return self._hits, self._hits + self._misses

    @property
    def cache_hit_rate(self) -> float:
        """Fraction of cache hits since the start, 0 to 1."""
        return self._hits / max(self._hits + self._misses, 1)

    def delivered(self, *, redelivered: bool) -> None:
        """Count a job message received from the broker."""
        self.deliveries.inc()
        self.up_requests.inc()
        if redelivered:
            self.redeliveries.inc()

    def refused(self, jobs: int) -> None:
        """Record requests that a gateway has refused because of overload."""
        self.shed.inc(jobs)
        self.lately_given_up.add(jobs)

    def waited(self, age_s: float, *, urgent: bool) -> None:
        """Record a job's time from publishing to delivery."""
        self.queue_age.observe(age_s)
        self._queue_ages[urgent].observe(age_s)

    def fetched(self, seconds: float) -> None:
        """Record how long the stores took to deliver a job's claimed files, or to fail."""
        self._stages["fetch"].observe(seconds)

    def took(self, totals_s: Sequence[float], *, urgent: bool) -> None:
        """Record the times from delivery to acknowledgement of successful jobs of one priority."""
        if totals_s:
            observe_all(self._job_seconds[urgent], totals_s)

    def ended(self, *, results: int, errors: int) -> None:
        """Count finished jobs, separately for results and errors."""
        self._outcomes["result"].inc(results)
        self._outcomes["error"].inc(errors)

    def located(self, version: str, totals_s: Sequence[float], steps: Iterable[tuple[str, Sequence[float]]]) -> None:
        """Record the processing times of successful jobs in seconds, both in total and for each step."""
        observe_all(self.job.labels(version), totals_s)
        observe_all(self.up_inference, [1000 * total_s for total_s in totals_s])
        observe_all(self._stages["total"], totals_s)
        for name, seconds in steps:
            observe_all(self._stages[name], seconds)

    def fixed(self, version: str, areas_m2: Sequence[float]) -> None:
        """Observe the area of each fix's 1-sigma ellipse, in square metres."""
        observe_all(self.ellipse_area.labels(version), areas_m2)

    def scored(self, version: str, errors_m: Sequence[float], covered: int, no_fixes: int) -> None:
        """Record accuracy against ground truth: position errors, 95 % ellipse coverage, and items that got no fix."""
        self.truth_no_fix.labels(version).inc(no_fixes)
        observe_all(self.truth_error.labels(version), errors_m)
        self.truth_covered.labels(version).inc(covered)

    def flagged(self, flags: Iterable[str]) -> None:
        """Count the warning flags attached to position fixes."""
        for flag, count in collections.Counter(flags).items():
            self.flags.labels(flag).inc(count)

    def failed(self, code: str) -> None:
        """Count a job that ended with an error."""
        self.errors.labels(code).inc()
        self.up_errors.labels(code).inc()

    def retire(self, version: str) -> None:
        """Remove the series of a model version that no longer serves."""
        for metric in self._by_version():
            with suppress(KeyError):
                metric.remove(version)

    def _by_version(self) -> tuple[MetricWrapperBase, ...]:
        of_truth = self.truth_error, self.truth_covered, self.truth_no_fix
        of_comparison = self.compared_distance, self.contradictions
        return self.samples, self.runs, self.job, self.failures, self.ellipse_area, *of_truth, *of_comparison

    def by_receiver(self) -> tuple[Gauge, ...]:
        """Return the gauges whose only label is the receiver."""
        shares = self.receiver_participation, self.receiver_detection, self.receiver_exclusion
        return *shares, self.receiver_level, self.receiver_residual

    def render(self) -> bytes:
        """Return the metrics in the Prometheus text format."""
        return generate_latest(self.registry)
