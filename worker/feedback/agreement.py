"""Compare a canary or a shadow with production on the same jobs, and withdraw a canary that contradicts production.

Answered jobs are computed again on the other version, in a thread of their own, so replies do not wait for this.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

import numpy as np
import orjson
import structlog

from heimdall.locating.fixes import LocatedSample
from heimdall.model.outputs import Estimate
from heimdall.support.job_errors import InferenceFailed, JobError
from worker.batch.answers import ComputedJob
from worker.batch.canary import counts_as_failure
from worker.batch.plan import ComputeLimits
from worker.batch.recompute import locate_each
from worker.batch.threads import TimeLimitedStage
from worker.feedback.accuracy import evidence_name, held_bytes
from worker.rollout.contradiction import Contradictions, Difference, difference
from worker.rollout.plan import Rollout
from worker.rollout.versions import Models, ModelVersion
from worker.store.evidence import EvidenceStore
from worker.telemetry.metrics import Metrics
from worker.telemetry.performance import Compared, Performance

log = structlog.get_logger(__name__)

FIRST_SAMPLES: Final = 300
"""Number of a candidate's first samples that are all compared, however busy the worker is: enough for a judgement."""
PROVING_JOBS: Final = 10
"""Number of jobs that a canary must have answered in this process before it is run on production's jobs too.

A canary that crashes the process is found out only on its own jobs. It must not crash it again and again on others.
"""
TIME_SHARE: Final = 0.1
"""Share of the time that later comparisons may take. A shadow takes more while the worker has nothing else to do."""
WAITING_BYTES: Final = 64 << 20
"""Memory limit for the jobs that wait for a comparison. Further jobs are not compared."""
_DOUBTS: Final = frozenset({"unfamiliar", "inconsistent"})
"""Flags by which production disowns a fix. Such a fix is no reference, so its distance is not judged."""


class _Offer(NamedTuple):
    """Answered jobs, and the versions to compare on them."""

    jobs: Sequence[ComputedJob]
    production: ModelVersion
    candidate: ModelVersion
    is_shadow: bool


class _Findings(NamedTuple):
    """The result of comparing some jobs.

    Attributes:
        fixes: production's and the candidate's fix, for each sample that both located.
        differences: how these fixes differ, unless production doubts its own.
        errors: the candidate's errors on samples that production located.
        failures: the number of those errors that count against the candidate.
    """

    fixes: list[tuple[Estimate, Estimate]]
    differences: list[Difference]
    errors: list[JobError]
    failures: int


@dataclass
class Agreement:
    """Compares answered jobs in the background.

    Attributes:
        under_load: whether jobs are waiting for the worker.
        favoured: whether beacons favour the roll-out's canary over its production version.
        fail: called with a version and a reason to roll that version back.
    """

    models: Models
    evidence: EvidenceStore
    metrics: Metrics
    performance: Performance
    limits: ComputeLimits
    under_load: Callable[[], bool]
    favoured: Callable[[ModelVersion, ModelVersion], Awaitable[bool]]
    fail: Callable[[ModelVersion, str], None]

    def __post_init__(self) -> None:
        self._waiting: asyncio.Queue[_Offer] = asyncio.Queue()
        self._bytes = 0
        self._rested_at = 0.0
        self._offered: WeakKeyDictionary[ModelVersion, dict[str, int]] = WeakKeyDictionary()
        """For each candidate, the number of samples that were taken for comparison with each production version."""
        self._answered: WeakKeyDictionary[ModelVersion, int] = WeakKeyDictionary()
        self._stage = TimeLimitedStage("comparison")

    def offer(self, jobs: Sequence[ComputedJob], rollout: Rollout[ModelVersion]) -> None:
        """Queue a sample of the answered jobs for comparison, without blocking."""
        production, is_idle = rollout.primary, not self._bytes
        has_rested = is_idle and time.monotonic() >= self._rested_at
        located = [computed for computed in jobs if computed.fixes]
        answered = [computed for computed in located if computed.job.version is production]
        if (canary := rollout.canary) is not None:
            chosen = [computed for computed in located if computed.job.version is canary]
            self._answered[canary] = self._answered.get(canary, 0) + len(chosen)
            if self._answered[canary] >= PROVING_JOBS:  # A job that production took over has been tried on both.
                chosen += [computed for computed in answered if computed.job.first_attempt is None]
            self._take(_Offer(chosen, production, canary, is_shadow=False), has_time=has_rested)
        if rollout.shadow is not None:
            has_time = has_rested or (is_idle and not self.under_load())
            self._take(_Offer(answered, production, rollout.shadow, is_shadow=True), has_time=has_time)

    async def run(self) -> None:
        """Compare queued jobs until cancelled."""
        try:
            while True:
                await self._take_turn(await self._waiting.get())
        finally:
            self._stage.close()

    async def idle(self) -> None:
        """Wait until all queued jobs have been compared."""
        await self._waiting.join()

    def _take(self, offer: _Offer, *, has_time: bool) -> None:
        if not offer.jobs:
            return
        offered, label = self._offered.setdefault(offer.candidate, {}), offer.production.label
        samples, size = sum(len(job.results) for job in offer.jobs), sum(map(held_bytes, offer.jobs))
        is_among_first = offered.get(label, 0) < FIRST_SAMPLES
        if has_time or (is_among_first and (not self._bytes or self._bytes + size <= WAITING_BYTES)):
            offered[label] = offered.get(label, 0) + samples
            self._bytes += size
            self._waiting.put_nowait(offer)
        elif offer.is_shadow:
            self.metrics.shadow_runs.labels("dropped").inc(samples)

    async def _take_turn(self, offer: _Offer) -> None:
        started = time.monotonic()
        try:
            with self.models.lease() as rollout:
                if offer.production is rollout.primary and offer.candidate in rollout.versions:
                    await self._compare(offer)
        except Exception as error:
            log.warning("comparison.failed", version=offer.candidate.label, error=repr(error))
        finally:
            self._rested_at = started + (time.monotonic() - started) / TIME_SHARE
            self._bytes -= sum(map(held_bytes, offer.jobs))
            self._waiting.task_done()

    async def _compare(self, offer: _Offer) -> None:
        try:
            found = await self._stage.run(partial(_examine, offer, self.limits))
        except TimeoutError as error:
            errors: list[JobError] = [InferenceFailed(str(error))] * sum(job.fixes for job in offer.jobs)
            found = _Findings([], [], errors, len(errors))
        self._record(offer, found)
        if not found.differences:
            return
        name = f"{evidence_name(offer.candidate, offer.production)}:places"
        contradictions = await self.evidence.update(name, partial(_add, found.differences))
        self.performance.record_places(offer.candidate.label, len(contradictions.places))
        finding = None if offer.is_shadow else contradictions.finding()
        if finding is None or self._is_excused(offer) or await self.favoured(offer.candidate, offer.production):
            return
        if not self._is_excused(offer):  # The roll-out may have changed while the beacons were scored.
            self.fail(offer.candidate, _verdict(finding, offer.candidate.label))
            await self.evidence.clear(name)  # The version starts afresh if it is deployed again.

    def _is_excused(self, offer: _Offer) -> bool:
        """Return whether the candidate is no longer the canary, or the operator expects it to differ."""
        rollout = self.models.current
        return rollout is None or rollout.canary is not offer.candidate or rollout.expects_change

    def _record(self, offer: _Offer, found: _Findings) -> None:
        label, differences = offer.candidate.label, found.differences
        compared = [
            Compared(each.distance_m, each.offset_sigmas, each.width_ratio, each.contradicts) for each in differences
        ]
        self.performance.record_comparisons(label, offer.production.label, compared, len(found.fixes), found.failures)
        self.metrics.compared_distance.labels(label).observe_all([each.distance_m for each in differences])
        self.metrics.contradictions.labels(label).inc(sum(each.contradicts for each in differences))
        if failure := next((error for error in found.errors if isinstance(error, InferenceFailed)), None):
            if offer.is_shadow:
                log.warning("shadow.failed", version=label, error=failure.detail)
            else:
                log.warning("comparison.failed", version=label, error=failure.detail)
        if offer.is_shadow:
            self._record_shadow(found)

    def _record_shadow(self, found: _Findings) -> None:
        metrics = self.metrics
        metrics.shadow_runs.labels("failed").inc(len(found.errors))
        metrics.shadow_runs.labels("compared").inc(len(found.fixes))
        for production, shadow in found.fixes:
            both = difference([production], [shadow])
            by_production = difference([production], [shadow._replace(covariance_m2=production.covariance_m2)])
            metrics.shadow_distance.observe(both.distance_m)
            metrics.shadow_mahalanobis.observe(np.sqrt(2) * by_production.sigmas)  # The covariance was counted twice.
            metrics.shadow_area.observe(both.width_ratio**2)


def _examine(offer: _Offer, limits: ComputeLimits) -> _Findings:
    """Compute each job on the version that did not answer it, and compare the results. The call blocks."""
    of_production = [computed for computed in offer.jobs if computed.job.version is offer.production]
    of_candidate = [computed for computed in offer.jobs if computed.job.version is offer.candidate]
    references = [job.results for job in of_production] + locate_each(of_candidate, offer.production, limits)
    answers = locate_each(of_production, offer.candidate, limits) + [job.results for job in of_candidate]
    fixes, differences, errors, failures = [], [], [], 0
    for job_references, job_answers in zip(references, answers, strict=True):
        for reference, answer in zip(job_references, job_answers, strict=True):
            if isinstance(reference, JobError):
                continue
            if isinstance(answer, JobError):
                errors.append(answer)
                failures += counts_as_failure(answer, offer.production, reference)
                continue
            fixes.append((reference.estimate, answer.estimate))
            if _DOUBTS.isdisjoint(reference.flags):
                differences.append(difference(positions_of(reference), positions_of(answer)))
    return _Findings(fixes, differences, errors, failures)


def positions_of(fix: LocatedSample) -> list[Estimate]:
    """Return a fix's position, and its second position if it is ambiguous."""
    second = fix.assessment.members.get("second_position")
    if second is None:
        return [fix.estimate]
    position = second["position"]
    return [fix.estimate, Estimate(position["latitude"], position["longitude"], second["covariance_m2"], None)]


def _add(differences: Sequence[Difference], stored: bytes) -> tuple[bytes, Contradictions]:
    contradictions = Contradictions(**orjson.loads(stored or b"{}"))
    for found in differences:
        contradictions.observe(found)
    return orjson.dumps(contradictions), contradictions


def _verdict(finding: str, version: str) -> str:
    return (
        f"{finding}, by more than their ellipses allow. If this version is meant to give different fixes, run "
        f"`heimdall ctl canary {version} --expect-change --weight PERCENT`"
    )
