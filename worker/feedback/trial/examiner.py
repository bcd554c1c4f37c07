"""Compute answered jobs again on the other versions: to score beacons, and to compare a candidate with production.

This runs in a thread of its own after the jobs are acknowledged, so it neither changes nor delays a reply.
"""

import asyncio
import math
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import compress
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

import orjson
import structlog
from blake3 import blake3

from heimdall.errors.jobs import InferenceFailed, JobError
from heimdall.inference.fixes import LocatedItem, Results
from worker.batch.fallback.recompute import locate_each
from worker.batch.fallback.verdict import PROVING_JOBS
from worker.batch.job import Job
from worker.batch.plan import ComputeLimits
from worker.batch.threads import TimeLimitedStage
from worker.feedback.kept import JOB_BYTES, dataset_bytes
from worker.feedback.trial.evidence import EvidenceStore
from worker.feedback.trial.observations import observe, score
from worker.feedback.trial.record import Observation, Timing
from worker.feedback.trial.trials import Trials
from worker.feedback.truths import Truths
from worker.rollout.contradiction import difference
from worker.rollout.plan import Rollout, trial_started_ms
from worker.rollout.versions import Models, ModelVersion
from worker.telemetry.metrics import Metrics, observe_all
from worker.telemetry.performance import Performance

log = structlog.get_logger(__name__)

FIRST_SAMPLES: Final = 300
"""Number of a candidate's first items that are all compared, however busy the worker is: enough for a judgement."""
TIME_SHARE: Final = 0.1
"""Share of the time that later comparisons may take. A shadow takes more while the worker has nothing else to do."""
WAITING_BYTES: Final = 64 << 20
BEACON_BYTES: Final = 128 << 20
"""Memory limits for the ordinary jobs and the beacon jobs that wait. Further ones are left out."""
_FIRST_TIMED: Final = 20
_TIMED_EVERY: Final = 10
"""Both versions are timed on a candidate's first items, and then on every tenth batch, since that runs both again."""


class _Turn(NamedTuple):
    """Answered jobs to examine.

    Attributes:
        candidate: the version to compare with production. It is None for beacons, on which all versions are scored.
    """

    jobs: Sequence[Job]
    truths: Sequence[Truths]
    candidate: ModelVersion | None


@dataclass(slots=True)
class _Progress:
    """How far this process has come with one candidate, beside the production version of that label."""

    production: str
    answered: int = 0
    taken: int = 0
    timed: int = 0
    turns: int = 0


@dataclass
class Examiner:
    """Examines answered jobs in the background.

    Attributes:
        under_load: whether jobs are waiting for the worker.
    """

    models: Models
    evidence: EvidenceStore
    trials: Trials
    metrics: Metrics
    performance: Performance
    limits: ComputeLimits
    under_load: Callable[[], bool]

    def __post_init__(self) -> None:
        self._waiting: asyncio.Queue[_Turn] = asyncio.Queue()
        self._bytes = self._beacon_bytes = 0
        self._rested_at = 0.0
        self._progress: WeakKeyDictionary[ModelVersion, _Progress] = WeakKeyDictionary()
        self._stage = TimeLimitedStage("comparison")

    def offer_beacons(self, beacons: Sequence[tuple[Job, Truths]]) -> None:
        """Queue jobs with a ground truth for scoring, without blocking."""
        jobs, truths = [], []
        for job, truth in beacons:
            if self._beacon_bytes and self._beacon_bytes + held_bytes(job) > BEACON_BYTES:
                self.metrics.truth_jobs.labels("dropped").inc()
                continue
            self._beacon_bytes += held_bytes(job)
            jobs.append(job)
            truths.append(truth)
        if jobs:
            self._waiting.put_nowait(_Turn(jobs, truths, None))

    def offer(self, jobs: Sequence[Job], rollout: Rollout[ModelVersion]) -> None:
        """Queue a sample of the other answered jobs for comparison, without blocking."""
        production, is_idle = rollout.primary, not self._bytes
        has_rested = is_idle and time.monotonic() >= self._rested_at
        located = [job for job in jobs if job.fixes]
        answered = [job for job in located if job.version is production]
        if (canary := rollout.canary) is not None:
            for job in answered:  # A job that production took over has been tried on both, so none is left out.
                if (attempt := job.canary_attempt) and attempt.version is canary and not job.is_absurd:
                    self.trials.add(canary, production, observe(production, job.results, attempt.verdicts, ()))
            progress = self._progress_of(canary, production)
            chosen = [job for job in located if job.version is canary]
            progress.answered += len(chosen)
            is_also_shadow = rollout.shadow is not None and rollout.shadow.label == canary.label
            if progress.answered >= PROVING_JOBS and not is_also_shadow:  # The shadow gets them anyway.
                chosen += [job for job in answered if job.canary_attempt is None]
            self._take(chosen, canary, progress, has_time=has_rested)
        if (shadow := rollout.shadow) is not None:
            has_time = has_rested or (is_idle and not self.under_load())
            if not self._take(answered, shadow, self._progress_of(shadow, production), has_time=has_time):
                self.metrics.shadow_runs.labels("dropped").inc(_samples(answered))

    async def run(self) -> None:
        """Examine queued jobs until cancelled."""
        try:
            while True:
                await self._take_turn(await self._waiting.get())
        finally:
            self._stage.close()

    async def idle(self) -> None:
        """Wait until all queued jobs have been examined."""
        await self._waiting.join()

    def _progress_of(self, candidate: ModelVersion, production: ModelVersion) -> _Progress:
        if candidate not in self._progress or self._progress[candidate].production != production.label:
            self._progress[candidate] = _Progress(production.label)
        return self._progress[candidate]

    def _take(self, jobs: Sequence[Job], candidate: ModelVersion, progress: _Progress, *, has_time: bool) -> bool:
        size = sum(map(held_bytes, jobs))
        has_room = not self._bytes or self._bytes + size <= WAITING_BYTES
        if not jobs or not (has_time or (progress.taken < FIRST_SAMPLES and has_room)):
            return False
        progress.taken += _samples(jobs)
        self._bytes += size
        self._waiting.put_nowait(_Turn(jobs, [()] * len(jobs), candidate))
        return True

    async def _take_turn(self, turn: _Turn) -> None:
        started, size = time.monotonic(), sum(map(held_bytes, turn.jobs))
        try:
            with self.models.lease() as rollout:
                if turn.candidate is None:
                    await self._score(turn, rollout)
                elif turn.candidate in rollout.versions[1:]:
                    await self._compare(turn, turn.candidate, rollout, await self._results(turn.jobs, rollout.primary))
        except Exception as error:
            if turn.candidate is None:
                self.metrics.truth_jobs.labels("failed").inc(len(turn.jobs))
                log.warning("truth.failed", jobs=len(turn.jobs), error=repr(error))
            else:
                log.warning("comparison.failed", version=turn.candidate.label, error=repr(error))
        finally:
            if turn.candidate is None:
                self._beacon_bytes -= size
            else:
                self._bytes -= size
                self._rested_at = started + (time.monotonic() - started) / TIME_SHARE
            self._waiting.task_done()

    async def _score(self, turn: _Turn, rollout: Rollout[ModelVersion]) -> None:
        """Score every version on beacons. Each recording counts once per version and trial, whatever its job id."""
        new = {v: await self.evidence.are_new([_digest(job, v) for job in turn.jobs]) for v in rollout.versions}
        wanted = [any(flags) for flags in zip(*new.values(), strict=True)]
        jobs = list(compress(turn.jobs, wanted))
        # Production is the other half of each new pair, even if it has counted the job before.
        references = dict(zip(jobs, await self._results(jobs, rollout.primary), strict=True))
        for version, is_new in new.items():
            part = _Turn(list(compress(turn.jobs, is_new)), list(compress(turn.truths, is_new)), version)
            results = theirs = [references[job] for job in part.jobs]
            if version is not rollout.primary and part.jobs:
                results = await self._compare(part, version, rollout, theirs)
            self._count_scores(version, results, part.truths)
        unlocated = sum(job.error is not None for job in jobs)
        self.metrics.truth_jobs.labels("no_fix").inc(unlocated)
        self.metrics.truth_jobs.labels("scored").inc(len(jobs) - unlocated)
        self.metrics.truth_jobs.labels("repeated").inc(len(turn.jobs) - len(jobs))

    async def _compare(
        self, turn: _Turn, candidate: ModelVersion, rollout: Rollout[ModelVersion], theirs: Sequence[Results]
    ) -> list[Results]:
        """Add the jobs to the candidate's trial, given production's results. Return the candidate's."""
        production = rollout.primary
        try:
            await self._time(turn.jobs, candidate, production)
            ours = await self._results(turn.jobs, candidate)
        except TimeoutError as error:
            ours = [[InferenceFailed(str(error))] * len(job.verdicts) for job in turn.jobs]

        def examine() -> list[Observation]:
            sound = compress(zip(theirs, ours, turn.truths, strict=True), [not job.is_absurd for job in turn.jobs])
            return [seen for sides in sound for seen in observe(production, *sides)]

        observations = await self._stage.run(examine)
        self.trials.add(candidate, production, observations)
        differences = [seen.difference for seen in observations if seen.difference]
        observe_all(self.metrics.compared_distance.labels(candidate.label), [each.distance_m for each in differences])
        self.metrics.contradictions.labels(candidate.label).inc(sum(each.contradicts for each in differences))
        pairs = [pair for sides in zip(theirs, ours, strict=True) for pair in zip(*sides, strict=True)]
        self._report(candidate, pairs, is_shadow=candidate is rollout.shadow)
        return ours

    async def _results(self, jobs: Sequence[Job], version: ModelVersion) -> list[Results]:
        """Return each job's results on a version. Only those that it has not been tried on are computed."""
        known = [_known_results(job, version) for job in jobs]
        others = [job for job, results in zip(jobs, known, strict=True) if results is None]
        computed = iter(await self._stage.run(partial(locate_each, others, version, self.limits)) if others else ())
        return [next(computed) if results is None else results for results in known]

    async def _time(self, jobs: Sequence[Job], candidate: ModelVersion, production: ModelVersion) -> None:
        """Time both versions on the same jobs, one after the other, if that is due."""
        progress = self._progress_of(candidate, production)
        progress.turns += 1
        sound = [job for job in jobs if job.fixes and job.canary_attempt is None]
        if not sound or (progress.timed >= _FIRST_TIMED and progress.turns % _TIMED_EVERY):
            return

        def seconds(version: ModelVersion) -> float:
            started = time.perf_counter()
            locate_each(sound, version, self.limits)
            return round(time.perf_counter() - started, 6)

        progress.timed += _samples(sound)
        candidate_s = await self._stage.run(partial(seconds, candidate))
        with suppress(TimeoutError):  # Not the candidate's fault.
            production_s = await self._stage.run(partial(seconds, production))
            self.trials.add(candidate, production, [Timing(_samples(sound), production_s, candidate_s)])

    def _count_scores(self, version: ModelVersion, results: Sequence[Results], truths: Sequence[Truths]) -> None:
        items = [pair for job in zip(results, truths, strict=True) for pair in zip(*job, strict=True)]
        scores = [score(fix.estimate, truth) for fix, truth in items if isinstance(fix, LocatedItem)]
        errors_m, covered = [each.error_m for each in scores], [each.covered for each in scores]
        self.metrics.scored(version.label, errors_m, sum(covered), len(items) - len(scores))
        self.performance.record_truths(
            version.label, list(zip(errors_m, covered, strict=True)), len(items) - len(scores)
        )

    def _report(
        self, candidate: ModelVersion, pairs: Sequence[tuple[LocatedItem | JobError, ...]], *, is_shadow: bool
    ) -> None:
        """Log a candidate's first failure, and count a shadow's results where production has a fix."""
        located = [(theirs.estimate, ours) for theirs, ours in pairs if isinstance(theirs, LocatedItem)]
        if failure := next((ours for _, ours in located if isinstance(ours, InferenceFailed)), None):
            if is_shadow:
                log.warning("shadow.failed", version=candidate.label, error=failure.detail)
            else:
                log.warning("comparison.failed", version=candidate.label, error=failure.detail)
        for production, ours in located if is_shadow else ():
            self.metrics.shadow_runs.labels("failed" if isinstance(ours, JobError) else "compared").inc()
            if isinstance(ours, LocatedItem):
                both = difference([production], [ours.estimate])
                alone = difference([production], [ours.estimate._replace(covariance_m2=production.covariance_m2)])
                self.metrics.shadow_distance.observe(both.distance_m)
                self.metrics.shadow_mahalanobis.observe(math.sqrt(2) * alone.sigmas)  # The covariance counted twice.
                self.metrics.shadow_area.observe(both.width_ratio**2)


def _known_results(job: Job, version: ModelVersion) -> Results | None:
    attempt = job.canary_attempt
    if job.version is version:
        return job.verdicts
    return attempt.verdicts if attempt is not None and attempt.version is version else None


def _samples(jobs: Sequence[Job]) -> int:
    return sum(len(job.verdicts) for job in jobs)


def _digest(job: Job, version: ModelVersion) -> str:
    recording = job.spec.recording
    scope = orjson.dumps([version.record.name, version.label]) + version.cache_scope
    if started_ms := trial_started_ms(version.record.tags):  # A new trial needs the same beacons again.
        scope += str(started_ms).encode()
    parts = scope, job.body_digest, recording.describe(), orjson.dumps(recording.ranges)
    return blake3(b"".join(parts)).hexdigest(16)


def held_bytes(job: Job) -> int:
    """Estimate a job's memory use in bytes, including the decompressed or parsed copy of its dataset."""
    delivered, recording = job.delivery.dataset, job.spec.recording
    return JOB_BYTES + len(delivered) + (0 if recording.body is delivered else dataset_bytes(recording))
