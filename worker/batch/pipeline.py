"""Run a micro-batch from delivery to acknowledgement.

    Delivery → AdmittedJob → PlannedRun → FilledRun → ComputedJob → Answer → store → reply and event → acknowledgement

`_run` and `_answer` are that line. The side roads are large jobs, the canary, a version at fault, and bugs.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import structlog

from heimdall.job_errors import CrashesWorker, JobError
from heimdall.tasks import first_of
from heimdall.wire.job import JSON_CONTENT_TYPE
from worker.batch.admission import AdmissionRules, AdmittedJob, RefusedJob, admit, hand_over, job_error, refuse
from worker.batch.answers import (
    Answer,
    ComputedJob,
    encode_answers,
    error_answer,
    read_outputs,
    refusal_answer,
    stored_answer,
)
from worker.batch.batcher import BatchSlot
from worker.batch.canary_timeout import CanaryRunner
from worker.batch.executor import BatchOutputs, Executor
from worker.batch.plan import ComputeLimits, JobGroup, plan
from worker.batch.settle import Settler
from worker.batch.threads import SMALL_BYTES, SMALL_SAMPLES, Lane, LowPriority, Stage, TimeLimitedStage, all_of
from worker.batch.version_monitor import VersionAtFault, VersionMonitor
from worker.errors import Unavailable
from worker.jobs.delivery import Delivery
from worker.jobs.memory_budget import MemoryBudget
from worker.rollout.plan import Rollout
from worker.rollout.versions import Models, ModelVersion
from worker.store.cache import OutputCache
from worker.telemetry import tracing
from worker.telemetry.metrics import Metrics

log = structlog.get_logger(__name__)

_MAX_SOLO_CRASHES: Final = 2
"""A suspect is refused after so many crashes while it ran alone. A single one may be a coincidence."""
_LARGE_AT_ONCE: Final = 2
"""Turns of large jobs that are computed at once: one in the features stage, one in the ONNX session."""


@dataclass(slots=True)
class _Batch:
    """A micro-batch in progress.

    Attributes:
        canary_error: the crash or exception that ended the last attempt at a lone job. The canary is then bypassed.
        settled: collects the answers that were sent.
    """

    deliveries: Sequence[Delivery]
    slot: BatchSlot
    rollout: Rollout[ModelVersion]
    canary_error: JobError | None
    canary_runner: CanaryRunner | None
    outputs: BatchOutputs = field(default_factory=BatchOutputs)
    settled: list[Answer] = field(default_factory=list)


class Pipeline:
    """Runs micro-batches. Several may be in progress at once; each stage processes them in order.

    Args:
        models: the model versions that serve.
        settler: looks up stored outcomes, and settles jobs.
        cache: cache of raw outputs, or None.
        on_settled: called with answers once they are acknowledged; must not block.
    """

    def __init__(  # noqa: PLR0913 - its parts
        self,
        models: Models,
        settler: Settler,
        monitor: VersionMonitor,
        metrics: Metrics,
        limits: ComputeLimits,
        *,
        cache: OutputCache | None = None,
        on_settled: Callable[[Sequence[Answer]], None] = lambda _: None,
    ) -> None:
        self._models = models
        self._settler = settler
        self._on_settled = on_settled
        self._monitor = monitor
        self._metrics = metrics
        self._limits = limits
        self._rules = AdmissionRules(cache is not None, limits.max_overlap)
        self._memory = MemoryBudget(limits.memory_bytes)
        self._features, self._session, self._geometry = Stage("features"), Stage("session"), Stage("geometry")
        self._canary = TimeLimitedStage("canary")
        self._executor = Executor(cache, metrics, self._features, self._session)
        self._large_executor = Executor(cache, metrics, LowPriority(self._features), LowPriority(self._session))
        self._large_geometry = LowPriority(self._geometry)
        self._large_turns = asyncio.Semaphore(_LARGE_AT_ONCE)  # First come, first served.

    @property
    def progress_at(self) -> float:
        """When any batch last completed a step, monotonic seconds."""
        return max(self._executor.progress_at, self._large_executor.progress_at)

    def close(self) -> None:
        """Stop the threads."""
        for stage in (self._features, self._session, self._geometry, self._canary):
            stage.close()

    async def run(self, deliveries: Sequence[Delivery], slot: BatchSlot, canary_error: JobError | None = None) -> None:
        """Run one micro-batch to completion. Every job is settled, released, or left to a lost AMQP session."""
        held = [delivery for delivery in deliveries if delivery.held]
        if not held:
            return
        self._metrics.batch_size.observe(len(held))
        canary_involved = False
        try:
            with self._models.lease() as rollout:
                canary_involved = rollout.canary is not None and canary_error is None
                batch = _Batch(held, slot, rollout, canary_error, self._canary_runner(rollout))
                with tracing.batch(held, batch.settled):
                    await self._run(batch)
        except VersionAtFault as fault:
            await self._keep_for_next_version(held, slot, fault)
        except Unavailable as error:
            log.warning("batch.released", jobs=len(held), reason=str(error))
            await self._settler.release(held)
        except asyncio.CancelledError:  # The worker stops, which is no fault of a suspect.
            await self._settler.clear_suspects([delivery for delivery in held if delivery.open])
            raise
        except Exception as error:
            unsettled = [delivery for delivery in held if delivery.open]
            if canary_involved and len(unsettled) == 1:
                await self._settler.clear_suspects(unsettled)
                await self.run(unsettled, slot, job_error(error, unsettled[0]))
            else:
                await self._isolate_bug(unsettled, slot, error)

    async def _run(self, batch: _Batch) -> None:
        jobs, answers = await self._admit(batch)
        groups = plan(jobs, batch.outputs.samples, self._limits)
        small, large = [g for g in groups if not g.large], [g for g in groups if g.large]
        if not any(group.runs for group in small):
            batch.slot.leave_features()
        steps = [self._settle(batch, answers)] if answers else []  # First, since features may block the event loop.
        await all_of(steps + [self._answer(batch, group) for group in small])
        if large:
            batch.slot.leave_flight()
            await all_of([self._answer(batch, group) for group in large])

    async def _answer(self, batch: _Batch, group: JobGroup) -> None:
        jobs = await self._compute(batch, group)
        if batch.rollout.canary is not None:
            jobs = await self._rescue_from_canary(batch, jobs, batch.rollout.canary)
        with tracing.stage("geometry"):
            encode = partial(encode_answers, jobs, self._settler.policy.stale_after_s)
            answers = await self._geometry_lane(group).run(encode, small=True)
        if batch.rollout.canary is not None:
            self._monitor.judge_canary(batch.rollout.canary, jobs, batch.canary_runner)
        await self._monitor.judge_production(jobs, batch.rollout)
        caching = [self._executor.remember(jobs, batch.outputs)] if self._rules.caching else []
        await all_of([self._settle(batch, answers), *caching])
        self._monitor.compare(jobs, batch.rollout)

    async def _admit(self, batch: _Batch) -> tuple[list[AdmittedJob], list[Answer]]:
        """The jobs to compute, and the answers to those that are refused or have a stored outcome."""
        started, refusals = time.monotonic(), await self._refusals(batch)
        read: list[AdmittedJob | RefusedJob] = []

        def reading(part: range) -> None:
            for index in part:
                delivery, error = batch.deliveries[index], refusals[index]
                if error is None:
                    read.append(admit(delivery, batch.rollout, self._rules, batch.canary_error))
                else:
                    read.append(refuse(delivery, error))

        lookup = asyncio.create_task(self._settler.look_up(batch.deliveries))
        try:
            await asyncio.sleep(0)  # Sends the request, since reading may block the event loop.
            with tracing.stage("read"):
                await self._features.run_each(reading, list(map(_reading_size, batch.deliveries)), SMALL_BYTES)
            await self._executor.recall([job for job in read if isinstance(job, AdmittedJob)], batch.outputs)
            stored = await lookup
        finally:
            lookup.cancel()
        jobs, answers = [], []
        for job in read:
            if job.delivery.job_id in stored:
                answers.append(stored_answer(job, stored[job.delivery.job_id]))
            elif isinstance(job, RefusedJob):
                answers.append(refusal_answer(job))
            else:
                job.times.queue = started - job.delivery.received
                jobs.append(job)
        return jobs, answers

    async def _refusals(self, batch: _Batch) -> list[JobError | None]:
        """For each delivery, the error that ends it before it is read: its own, expiry, or too many crashes."""
        now_ms, refusals = time.time() * 1000, []
        for delivery in batch.deliveries:
            error = delivery.error or delivery.expiry(now_ms)
            crashes = await self._settler.count_start(delivery) if error is None and delivery.suspect else 0
            if crashes >= _MAX_SOLO_CRASHES:
                error = CrashesWorker(f"the worker process died {crashes} times while it worked on this job alone")
            elif crashes > 0:  # A suspect is alone in its batch.
                batch.canary_error = CrashesWorker("the worker process died while it worked on this job alone")
            refusals.append(error)
        return refusals

    async def _compute(self, batch: _Batch, group: JobGroup) -> list[ComputedJob]:
        batch.outputs.samples.update(group.oversized)
        if group.large:
            await self._compute_in_turns(batch, group)
        elif group.runs:
            async with self._memory.reserved(sum(run.memory_bytes for run in group.runs)):
                filled = await self._executor.fill(group.runs, batch.outputs)
                batch.slot.leave_features()
                await self._executor.infer(filled, batch.outputs, batch.canary_runner)
                del filled  # Frees the tensors with their reservation.
        self._executor.count_hits(group.jobs, batch.outputs)
        return await self._geometry_lane(group).run(
            partial(read_outputs, group.jobs, batch.outputs.samples), small=True
        )

    async def _settle(self, batch: _Batch, answers: Sequence[Answer]) -> None:
        settled = await self._settler.settle(answers, batch.deliveries)
        batch.settled += settled
        self._on_settled(settled)

    # Large jobs

    async def _compute_in_turns(self, batch: _Batch, group: JobGroup) -> None:
        """Compute one run at a time, at low priority, so that small jobs overtake and large ones alternate."""
        executor = self._large_executor
        for run in group.runs:
            async with self._large_turns, self._memory.reserved(run.memory_bytes):
                if not any(job.delivery.held for job in group.jobs):
                    raise Unavailable("the session was lost; the broker delivers the job again")
                await executor.infer(await executor.fill([run], batch.outputs), batch.outputs, batch.canary_runner)

    def _geometry_lane(self, group: JobGroup) -> Lane:
        few = sum([len(job.samples) for job in group.jobs]) <= SMALL_SAMPLES
        return self._geometry if few else self._large_geometry

    # The canary

    def _canary_runner(self, rollout: Rollout[ModelVersion]) -> CanaryRunner | None:
        return None if rollout.canary is None else CanaryRunner(self._canary, rollout, self._limits.canary_timeout_s)

    async def _rescue_from_canary(
        self, batch: _Batch, jobs: Sequence[ComputedJob], canary: ModelVersion
    ) -> list[ComputedJob]:
        """Let production answer the jobs in which the canary left a sample without a fix."""
        incomplete = {
            index: computed
            for index, computed in enumerate(jobs)
            if computed.job.version is canary and computed.fixes < len(computed.results)
        }
        final = list(jobs)
        for index, again in zip(incomplete, await self._on_production(batch, list(incomplete.values())), strict=True):
            if again.rescued or jobs[index].error is not None:  # Otherwise the canary's partial result is no worse.
                final[index] = again
        return final

    async def _on_production(self, batch: _Batch, jobs: Sequence[ComputedJob]) -> list[ComputedJob]:
        """Compute jobs of the canary again on production."""
        again = [hand_over(tried.job, tried.results, batch.rollout.primary, self._rules) for tried in jobs]
        admitted = [job for job in again if isinstance(job, AdmittedJob)]
        await self._executor.recall(admitted, batch.outputs)
        groups = plan(admitted, batch.outputs.samples, self._limits)
        computed = iter([job for group in groups for job in await self._compute(batch, group)])
        return [ComputedJob.of_refusal(job) if isinstance(job, RefusedJob) else next(computed) for job in again]

    # Faults

    async def _keep_for_next_version(self, held: Sequence[Delivery], slot: BatchSlot, fault: VersionAtFault) -> None:
        """Hold the jobs until another version serves, then run them again."""
        log.warning("batch.kept", jobs=len(held), reason=str(fault))
        slot.leave_features()
        await self._settler.clear_suspects(held)
        lost = [session.lost.wait() for session in {delivery.session for delivery in held}]
        await first_of(self._models.replaced(fault.rollout), *lost)
        await self.run(held, slot)

    async def _isolate_bug(self, deliveries: Sequence[Delivery], slot: BatchSlot, error: Exception) -> None:
        """Handle a bug that no single job accounts for: run each job alone, so that only those at fault fail."""
        if len(deliveries) > 1:
            log.error("batch.internal_error", jobs=len(deliveries), exc_info=error)
            for delivery in deliveries:
                await self.run([delivery], slot)
        elif deliveries:
            job = refuse(deliveries[0], job_error(error, deliveries[0]))
            try:
                await self._settler.settle([error_answer(job, job.error)], deliveries)
            except Exception as second:
                log.exception("batch.released", jobs=1, reason=str(second))
                await self._settler.release(deliveries)


def _reading_size(delivery: Delivery) -> int:
    """Bytes to read. JSON and compressed bodies never count as small, because they take far longer per byte."""
    slow = delivery.content_type == JSON_CONTENT_TYPE or delivery.compressed
    return SMALL_BYTES + 1 if slow else len(delivery.dataset)
