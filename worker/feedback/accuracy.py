"""Score model versions against ground truth, and roll back a canary that is clearly worse than the current model.

Scoring runs in its own thread after a job is acknowledged, so it neither changes nor delays a reply.
"""

import asyncio
import math
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import compress
from typing import Final, TypeVar

import numpy as np
import orjson
import structlog
from blake3 import blake3

from heimdall.geo.ellipse import sigma_area_m2
from heimdall.geo.paths import earth_centred_m
from heimdall.geo.wgs84 import wgs84_to_enu
from heimdall.locating.fixes import LocatedSample
from heimdall.model.outputs import Estimate
from heimdall.wire.geo import Point
from heimdall.wire.labels import Annotation
from worker.batch.answers import ComputedJob
from worker.batch.plan import ComputeLimits
from worker.batch.recompute import locate_each
from worker.batch.threads import TimeLimitedStage
from worker.feedback.kept import JOB_BYTES, dataset_bytes
from worker.feedback.truths import Truths
from worker.rollout.comparison import Blunders, Comparison, Pair, Score
from worker.rollout.plan import Rollout
from worker.rollout.versions import Models, ModelVersion
from worker.store.evidence import EvidenceStore
from worker.telemetry.metrics import Metrics
from worker.telemetry.performance import Performance

log = structlog.get_logger(__name__)

WAITING_BYTES: Final = 128 << 20
"""Memory limit for jobs waiting to be scored, enough for over 200 typical jobs. Excess jobs are not scored."""
_CATCH_UP_S: Final = 5.0
"""Longest wait for queued jobs to be scored. Under a steady stream of beacons the queue may never be empty."""

_Test = TypeVar("_Test", Comparison, Blunders)
_Waiting = tuple[ComputedJob, Truths]
_Fixes = Mapping[tuple[int, int], tuple[Estimate, Annotation]]
"""One model version's fixes with their ground truth, keyed by (job index, index of the batch item in the job)."""


@dataclass
class Accuracy:
    """Scores finished jobs against their ground truth in the background.

    Attributes:
        fail: called with a version and a reason to roll that version back.
    """

    models: Models
    evidence: EvidenceStore
    metrics: Metrics
    performance: Performance
    limits: ComputeLimits
    fail: Callable[[ModelVersion, str], None]

    def __post_init__(self) -> None:
        self._waiting: asyncio.Queue[_Waiting] = asyncio.Queue()
        self._bytes = 0
        self._stage = TimeLimitedStage("truth")

    def offer(self, job: ComputedJob, truths: Truths) -> None:
        """Queue a finished job for scoring without blocking. The job is skipped if the queue is full."""
        if self._bytes + held_bytes(job) > WAITING_BYTES and self._bytes:
            self.metrics.truth_jobs.labels("dropped").inc()
            return
        self._bytes += held_bytes(job)
        self._waiting.put_nowait((job, truths))

    async def run(self) -> None:
        """Score queued jobs until cancelled."""
        try:
            while True:
                await self._take_batch()
        finally:
            self._stage.close()

    async def favours(self, canary: ModelVersion, production: ModelVersion) -> bool:
        """Return whether the canary is clearly more accurate on the beacons so far, including those still queued."""
        with suppress(TimeoutError):
            await asyncio.wait_for(self._waiting.join(), _CATCH_UP_S)
        stored = await self.evidence.read(evidence_name(canary, production))
        return Comparison(**orjson.loads(stored or b"{}")).favours_canary

    async def _take_batch(self) -> None:
        batch = [await self._waiting.get()]
        while len(batch) < self.limits.max_batch_size and not self._waiting.empty():
            batch.append(self._waiting.get_nowait())
        try:
            with self.models.lease() as rollout:
                await self._score(batch, rollout)
        except Exception as error:
            self.metrics.truth_jobs.labels("failed").inc(len(batch))
            log.warning("truth.failed", jobs=len(batch), error=repr(error))
        self._bytes -= sum(held_bytes(job) for job, _ in batch)
        for _ in batch:
            self._waiting.task_done()

    async def _score(self, batch: Sequence[_Waiting], rollout: Rollout[ModelVersion]) -> None:
        # Deduplicate by content rather than job ID, so that each recording counts exactly once per version.
        new = {v: await self.evidence.are_new([_digest(job, v) for job, _ in batch]) for v in rollout.versions}
        wanted = [any(flags) for flags in zip(*new.values(), strict=True)]
        fixes: dict[ModelVersion, _Fixes] = {}
        for version in rollout.versions:
            # Production is the other half of each new pair, even if it has counted the job before.
            chosen = wanted if version is rollout.primary else new[version]
            fixes[version] = await self._stage.run(partial(self._locate, batch, chosen, version))
            scores = [_score(*fix) for (number, _), fix in fixes[version].items() if new[version][number]]
            errors_m, covered = [score.error_m for score in scores], [score.covered for score in scores]
            no_fixes = sum(len(truths) for _, truths in compress(batch, new[version])) - len(scores)
            self.metrics.scored(version.label, errors_m, sum(covered), no_fixes)
            self.performance.record_truths(version.label, list(zip(errors_m, covered, strict=True)), no_fixes)
        if (canary := rollout.canary) is not None and fixes[canary]:
            production_fixes = fixes[rollout.primary]
            pairs = [
                _pair(production_fixes[key][0], *canary_fix)
                for key, canary_fix in fixes[canary].items()
                if key in production_fixes
            ]
            await self._judge(pairs, canary, rollout.primary)
        unlocated = sum(job.error is not None for job, _ in compress(batch, wanted))
        self.metrics.truth_jobs.labels("no_fix").inc(unlocated)
        self.metrics.truth_jobs.labels("scored").inc(sum(wanted) - unlocated)
        self.metrics.truth_jobs.labels("repeated").inc(len(batch) - sum(wanted))

    async def _judge(self, pairs: Sequence[Pair], canary: ModelVersion, production: ModelVersion) -> None:
        """Add pairs of fixes to the fleet's sequential tests, and roll the canary back if one of them rejects it."""
        name = evidence_name(canary, production)
        comparison, reason = await self.evidence.update(name, partial(_observe, Comparison, pairs))
        _, finding = await self.evidence.update(f"{name}:blunders", partial(_observe, Blunders, pairs))
        if reason or finding:
            self.fail(canary, reason or f"{finding}; {comparison.totals}")
            for stale in (name, f"{name}:blunders"):  # The tests start afresh if the version is deployed again.
                await self.evidence.clear(stale)

    def _locate(self, batch: Sequence[_Waiting], chosen: Sequence[bool], version: ModelVersion) -> _Fixes:
        """Return the fixes that a given model version produces for the selected jobs.

        Jobs that were originally answered by a different version are recomputed with the given version.
        """
        jobs = dict(compress(enumerate(job for job, _ in batch), chosen))
        others = {number: computed for number, computed in jobs.items() if computed.job.version is not version}
        recomputed = dict(zip(others, locate_each(list(others.values()), version, self.limits), strict=True))
        return {
            (number, index): (result.estimate, annotation)
            for number, job in jobs.items()
            for index, (result, annotation) in enumerate(
                zip(recomputed.get(number, job.results), batch[number][1], strict=True)
            )
            if isinstance(result, LocatedSample) and annotation.truth is not None
        }


def _observe(test: type[_Test], pairs: Sequence[Pair], stored: bytes) -> tuple[bytes, tuple[_Test, str | None]]:
    """Add pairs to a stored test. Return what to store, and the test with its reason for a rollback, if any."""
    state = test(**orjson.loads(stored or b"{}"))
    reason = next(filter(None, map(state.observe, pairs)), None)
    return orjson.dumps(state), (state, reason)


def _offset_m(fix: Estimate, truth: Point) -> tuple[float, ...]:
    return tuple(map(float, wgs84_to_enu(fix.latitude_deg, fix.longitude_deg, truth.latitude, truth.longitude)))


def _score(fix: Estimate, annotation: Annotation) -> Score:
    """Measure the accuracy of a fix against the ground-truth position.

    The ground truth has its own uncertainty, which is independent of the fix's, so the two covariances are added.
    """
    assert annotation.truth is not None
    offset = np.array(_offset_m(fix, annotation.truth))
    covariance_m2 = np.array(fix.covariance_m2) + annotation.truth_sigma_m**2 * np.eye(2)
    squared = float(offset @ np.linalg.solve(covariance_m2, offset))
    return Score(math.hypot(*offset), squared, math.sqrt(sigma_area_m2(covariance_m2.tolist()) / math.pi))


def _pair(production: Estimate, canary: Estimate, annotation: Annotation) -> Pair:
    assert annotation.truth is not None
    return Pair(
        place_m=tuple(earth_centred_m(annotation.truth.latitude, annotation.truth.longitude).round(2).tolist()),
        production=_score(production, annotation),
        canary=_score(canary, annotation),
        crossed=_score(canary._replace(covariance_m2=production.covariance_m2), annotation).squared,
        offset_m=_offset_m(production, annotation.truth),
        truth_sigma_m=annotation.truth_sigma_m,
    )


def evidence_name(candidate: ModelVersion, production: ModelVersion) -> str:
    """Return the name under which workers share their evidence on a pair of versions."""
    return blake3(_scope(candidate) + _scope(production)).hexdigest(16)


def _scope(version: ModelVersion) -> bytes:
    return orjson.dumps([version.record.name, version.label]) + version.cache_scope


def _digest(computed: ComputedJob, version: ModelVersion) -> str:
    recording = computed.job.spec.recording
    parts = _scope(version), computed.job.body_digest, recording.describe(), orjson.dumps(recording.ranges)
    return blake3(b"".join(parts)).hexdigest(16)


def held_bytes(computed: ComputedJob) -> int:
    """Estimate a job's memory use in bytes, including the decompressed or parsed copy of its dataset."""
    delivered, recording = computed.job.delivery.dataset, computed.job.spec.recording
    return JOB_BYTES + len(delivered) + (0 if recording.body is delivered else dataset_bytes(recording))
