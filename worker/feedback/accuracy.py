"""Score every serving version on the jobs with a truth, and fail a canary that is clearly worse than production.

It happens after a job is acknowledged, in a thread of its own, so it neither changes nor holds up an answer.
"""

import asyncio
import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import compress
from typing import Final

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
from worker.batch.shadow import locate_each
from worker.batch.threads import TimeLimitedStage
from worker.feedback.kept import JOB_BYTES, dataset_bytes
from worker.feedback.truths import Truths
from worker.rollout.comparison import Comparison, Pair, Score
from worker.rollout.plan import Rollout
from worker.rollout.versions import Models, ModelVersion
from worker.store.evidence import EvidenceStore
from worker.telemetry.metrics import Metrics
from worker.telemetry.performance import Performance

log = structlog.get_logger(__name__)

WAITING_BYTES: Final = 128 << 20
"""Memory for the jobs that wait to be scored: over 200 of the usual size. Further ones are dropped."""

_Waiting = tuple[ComputedJob, Truths]
_Fixes = Mapping[tuple[int, int], tuple[Estimate, Annotation]]
"""A version's fixes with their truths, by the number of the job and of its sample."""


@dataclass
class Accuracy:
    """Scores jobs in the background.

    Attributes:
        fail: rolls a version back, for a reason.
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
        """Offer an answered job; returns at once."""
        if self._bytes + _size(job) > WAITING_BYTES and self._bytes:
            self.metrics.truth_jobs.labels("dropped").inc()
            return
        self._bytes += _size(job)
        self._waiting.put_nowait((job, truths))

    async def run(self) -> None:
        """Score what is offered, until cancelled."""
        try:
            while True:
                await self._take_batch()
        finally:
            self._stage.close()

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
        self._bytes -= sum(_size(job) for job, _ in batch)

    async def _score(self, batch: Sequence[_Waiting], rollout: Rollout[ModelVersion]) -> None:
        # By content, not by job id or cache: the same recording counts once for a version, and again for the next.
        new = {v: await self.evidence.are_new([_digest(job, v) for job, _ in batch]) for v in rollout.versions}
        wanted = [any(flags) for flags in zip(*new.values(), strict=True)]
        fixes: dict[ModelVersion, _Fixes] = {}
        for version in rollout.versions:
            # Production is the other half of each new pair, even if it has counted the job before.
            chosen = wanted if version is rollout.primary else new[version]
            fixes[version] = await self._stage.run(partial(self._locate, batch, chosen, version))
            scores = [_score(*fix) for (number, _), fix in fixes[version].items() if new[version][number]]
            errors_m, covered = [one.error_m for one in scores], [one.covered for one in scores]
            no_fixes = sum(len(truths) for _, truths in compress(batch, new[version])) - len(scores)
            self.metrics.scored(version.label, errors_m, sum(covered), no_fixes)
            self.performance.record_truths(version.label, list(zip(errors_m, covered, strict=True)), no_fixes)
        if (canary := rollout.canary) is not None and fixes[canary]:
            theirs = fixes[rollout.primary]
            pairs = [_pair(theirs[key][0], *ours) for key, ours in fixes[canary].items() if key in theirs]
            name = blake3(_scope(canary) + _scope(rollout.primary)).hexdigest(16)
            if reason := await self.evidence.update(name, partial(_judge, pairs)):
                self.fail(canary, reason)
        unlocated = sum(job.error is not None for job, _ in compress(batch, wanted))
        self.metrics.truth_jobs.labels("no_fix").inc(unlocated)
        self.metrics.truth_jobs.labels("scored").inc(sum(wanted) - unlocated)
        self.metrics.truth_jobs.labels("repeated").inc(len(batch) - sum(wanted))

    def _locate(self, batch: Sequence[_Waiting], chosen: Sequence[bool], version: ModelVersion) -> _Fixes:
        """The fixes of the chosen jobs. Those that this version has answered are not computed again."""
        jobs = dict(compress(enumerate(job for job, _ in batch), chosen))
        others = {number: one for number, one in jobs.items() if one.job.version is not version}
        again = dict(zip(others, locate_each(list(others.values()), version, self.limits), strict=True))
        return {
            (number, index): (result.estimate, stated)
            for number, job in jobs.items()
            for index, (result, stated) in enumerate(zip(again.get(number, job.results), batch[number][1], strict=True))
            if isinstance(result, LocatedSample) and stated.truth is not None
        }


def _judge(pairs: Sequence[Pair], stored: bytes) -> tuple[bytes, str | None]:
    """Add pairs to the evidence. A verdict clears it, so that a second chance starts afresh."""
    comparison = Comparison(**orjson.loads(stored or b"{}"))
    reason = next(filter(None, map(comparison.observe, pairs)), None)
    return b"" if reason else orjson.dumps(comparison), reason


def _offset_m(fix: Estimate, truth: Point) -> tuple[float, ...]:
    return tuple(map(float, wgs84_to_enu(fix.latitude_deg, fix.longitude_deg, truth.latitude, truth.longitude)))


def _score(fix: Estimate, stated: Annotation) -> Score:
    """The errors of fix and ground truth are independent, so their covariances add."""
    assert stated.truth is not None
    offset = np.array(_offset_m(fix, stated.truth))
    covariance_m2 = np.array(fix.covariance_m2) + stated.truth_sigma_m**2 * np.eye(2)
    squared = float(offset @ np.linalg.solve(covariance_m2, offset))
    return Score(math.hypot(*offset), squared, math.sqrt(sigma_area_m2(covariance_m2.tolist()) / math.pi))


def _pair(production: Estimate, canary: Estimate, stated: Annotation) -> Pair:
    assert stated.truth is not None
    return Pair(
        place_m=tuple(earth_centred_m(stated.truth.latitude, stated.truth.longitude).round(2).tolist()),
        production=_score(production, stated),
        canary=_score(canary, stated),
        crossed=_score(canary._replace(covariance_m2=production.covariance_m2), stated).squared,
        offset_m=_offset_m(production, stated.truth),
        truth_sigma_m=stated.truth_sigma_m,
    )


def _scope(version: ModelVersion) -> bytes:
    return orjson.dumps([version.record.name, version.label]) + version.cache_scope


def _digest(one: ComputedJob, version: ModelVersion) -> str:
    recording = one.job.spec.recording
    parts = _scope(version), one.job.body_digest, recording.describe(), orjson.dumps(recording.ranges)
    return blake3(b"".join(parts)).hexdigest(16)


def _size(one: ComputedJob) -> int:
    """Bytes of memory: as delivered, and once more if the dataset was decompressed or parsed."""
    delivered, recording = one.job.delivery.dataset, one.job.spec.recording
    return JOB_BYTES + len(delivered) + (0 if recording.body is delivered else dataset_bytes(recording))
