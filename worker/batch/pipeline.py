"""Run a micro-batch from delivery to acknowledgement.

    Delivery → AdmittedJob → PlannedRun → FilledRun → ComputedJob → Answer → store → reply and event → acknowledgement

`Pipeline._run` and `Pipeline._answer` implement this main path. The sections after them handle the special cases: large
jobs, a faulty production version, and unexpected exceptions. All about the canary is in `worker.batch.canary`.
"""

import asyncio
import time
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

import structlog

from heimdall.support.job_errors import CrashesWorker, JobError
from heimdall.support.tasks import first_of
from heimdall.wire.job import JSON_CONTENT_TYPE
from worker.batch.admission import AdmissionRules, AdmittedJob, RefusedJob, job_error, refuse
from worker.batch.answers import (
    Answer,
    ComputedJob,
    encode_answers,
    error_answer,
    read_outputs,
    refusal_answer,
    stored_answer,
)
from worker.batch.batcher import Steps
from worker.batch.canary import Canary, Fallback
from worker.batch.cost_model import RunCost
from worker.batch.executor import BatchOutputs, Executor
from worker.batch.lanes import Batch
from worker.batch.plan import ComputeLimits, JobGroup, plan
from worker.batch.settle import Settler
from worker.batch.threads import SMALL_BYTES, SMALL_SAMPLES, LowPriority, Runner, Stage, all_of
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
"""Number of worker crashes after which a suspected poison message is rejected.

Only crashes while the job ran alone count. A single crash may be a coincidence.
"""
_LARGE_AT_ONCE: Final = 2
"""Maximum number of inference runs of large jobs that may be in progress at once.

With two, one run can compute its features while the model processes the other.
"""
_JSON_COST: Final = 4
"""Weight of a byte of JSON. The event loop then parses up to 256 KiB at a time, which takes about 3 ms."""


class _Threads:
    """The threads that compute the features, run the model and encode the results of one priority's batches."""

    def __init__(self, prefix: str, cache: OutputCache | None, metrics: Metrics) -> None:
        self.features, self.session, self.geometry = (
            Stage(prefix + name) for name in ("features", "session", "geometry")
        )
        self.executor = Executor(cache, metrics, self.features, self.session)

    def close(self) -> None:
        for stage in (self.features, self.session, self.geometry):
            stage.close()


class _Attempt(NamedTuple):
    """Jobs that are to run together, and the exception that ended the last attempt if a lone job may survive it."""

    deliveries: Sequence[Delivery]
    earlier_error: JobError | None = None


@dataclass(slots=True)
class _BatchContext:
    """A micro-batch in progress.

    Attributes:
        settled: collects the answers that were sent.
        parsing_s: the mean time that parsing a job took.
    """

    deliveries: Sequence[Delivery]
    slot: Batch[Delivery]
    threads: _Threads
    rollout: Rollout[ModelVersion]
    fallback: Fallback
    outputs: BatchOutputs = field(default_factory=BatchOutputs)
    settled: list[Answer] = field(default_factory=list)
    parsing_s: float = 0.0


class Pipeline:
    """Runs micro-batches. Several may be in progress at once; each stage processes them in order.

    Args:
        models: the model versions that serve.
        settler: looks up stored outcomes, and settles jobs.
        cache: cache of raw outputs, or None.
        on_settled: called with answers once they are acknowledged; must not block.
        on_run: called with the cost of each run of ordinary jobs.
    """

    def __init__(  # noqa: PLR0913 - one argument per collaborator
        self,
        models: Models,
        settler: Settler,
        monitor: VersionMonitor,
        metrics: Metrics,
        limits: ComputeLimits,
        *,
        cache: OutputCache | None = None,
        on_settled: Callable[[Sequence[Answer]], None] = lambda _: None,
        on_run: Callable[[RunCost], None] = lambda _: None,
    ) -> None:
        self._models = models
        self._settler = settler
        self._on_settled = on_settled
        self._on_run = on_run
        self._monitor = monitor
        self._metrics = metrics
        self._limits = limits
        self._rules = AdmissionRules(cache is not None, limits.max_overlap)
        self._memory = MemoryBudget(limits.memory_bytes)
        self._normal, self._urgent = _Threads("", cache, metrics), _Threads("urgent-", cache, metrics)
        self._canary = Canary(monitor.begin_to_fail, metrics, limits.canary_timeout_s)
        features, session = LowPriority(self._normal.features), LowPriority(self._normal.session)
        self._large_executor = Executor(cache, metrics, features, session)
        self._large_geometry = LowPriority(self._normal.geometry)
        self._large_slots = asyncio.Semaphore(_LARGE_AT_ONCE)  # First come, first served.

    @property
    def steps(self) -> Steps:
        """When the batches of each kind last completed a step."""
        return Steps(
            self._urgent.executor.progress_at, self._normal.executor.progress_at, self._large_executor.progress_at
        )

    def close(self) -> None:
        """Stop the threads of all pipeline stages."""
        for stage in (self._normal, self._urgent, self._canary):
            stage.close()

    async def run(self, deliveries: Sequence[Delivery], slot: Batch[Delivery]) -> None:
        """Run one micro-batch to completion.

        Every job ends up acknowledged or requeued. If its AMQP session was lost, the broker redelivers it.
        """
        attempts = deque([_Attempt(deliveries)])
        while attempts:
            attempts.extendleft(reversed(await self._attempt(attempts.popleft(), slot)))

    async def _attempt(self, attempt: _Attempt, slot: Batch[Delivery]) -> list[_Attempt]:
        """Run jobs once. Return the further attempts that are needed to finish them."""
        held = [delivery for delivery in attempt.deliveries if delivery.held]
        if not held:
            return []
        self._metrics.batch_size.observe(len(held))
        may_fall_back = False
        try:
            with self._models.lease() as rollout:
                fallback = Fallback(self._canary, rollout, self._rules, attempt.earlier_error)
                may_fall_back = bool(fallback.runners) and attempt.earlier_error is None
                batch = _BatchContext(held, slot, self._urgent if slot.is_urgent else self._normal, rollout, fallback)
                with tracing.batch(held, batch.settled):
                    await self._run(batch)
        except VersionAtFault as fault:
            await self._wait_for_next_version(held, slot, fault)
            return [_Attempt(held)]
        except Unavailable as error:
            log.warning("batch.released", jobs=len(held), reason=str(error))
            await self._settler.release(held)
        except asyncio.CancelledError:  # A shutdown must not count as a crash of a suspected poison message.
            await self._settler.clear_suspects([delivery for delivery in held if delivery.open])
            raise
        except Exception as error:
            unsettled = [delivery for delivery in held if delivery.open]
            return await self._isolate_bug(unsettled, error, may_fall_back=may_fall_back)
        return []

    async def _run(self, batch: _BatchContext) -> None:
        jobs, answers = await self._admit(batch)
        of_production, of_canary = batch.fallback.divide(jobs)
        production = plan(of_production, batch.outputs.samples, self._limits)
        canary = plan(of_canary, batch.outputs.samples, self._limits)
        batch.slot.work = work = sum([len(group.jobs) for group in production + canary if _is_work(group)])
        if not work:
            batch.slot.leave_features()
        # Runs that share a processor slow each other, and two versions differ in speed. So only one of them is timed.
        timed = batch.rollout.primary if any(map(_is_work, production)) else batch.rollout.canary
        batch.outputs.on_run = partial(self._record_run, batch.slot, timed, batch.parsing_s)
        steps = [self._settle(batch, answers)] if answers else []  # First, since features may block the event loop.
        steps += [self._answer(batch, group) for group in production if not group.large]
        await (self._beside_canary(batch, steps, canary) if canary else all_of(steps))
        if large := [group for group in production + canary if group.large]:
            batch.slot.leave_flight()
            await all_of([self._answer(batch, group) for group in large])

    async def _answer(self, batch: _BatchContext, group: JobGroup) -> None:
        jobs = await batch.fallback.complete(await self._compute(batch, group), partial(self._compute_anew, batch))
        batch.slot.finish_work(len(group.jobs) * _is_work(group))
        with tracing.stage("geometry"):
            encode = partial(encode_answers, jobs, self._settler.policy.stale_after_s)
            answers = await self._geometry_runner(batch, group).run(encode, small=True)
        batch.fallback.judge(jobs)
        await self._monitor.judge_production(jobs, batch.rollout)
        caching = [batch.threads.executor.remember(jobs, batch.outputs)] if self._rules.caching else []
        await all_of([self._settle(batch, answers), *caching])

    async def _admit(self, batch: _BatchContext) -> tuple[list[AdmittedJob], list[Answer]]:
        """Parse and validate the batch's jobs.

        Returns:
            The jobs to compute, and ready answers for the jobs that were rejected or already have a stored outcome.
        """
        started = time.monotonic()
        rejections = await self._early_rejections(batch)
        parsed: list[AdmittedJob | RefusedJob] = []

        def parse(part: range) -> None:
            began = time.perf_counter()
            for index in part:
                delivery, error = batch.deliveries[index], rejections[index]
                parsed.append(batch.fallback.admit(delivery) if error is None else refuse(delivery, error))
            batch.parsing_s += (time.perf_counter() - began) / len(batch.deliveries)

        lookup = asyncio.create_task(self._settler.look_up(batch.deliveries))
        try:
            await asyncio.sleep(0)  # Send the lookup now, because parsing may block the event loop.
            with tracing.stage("read"):
                await batch.threads.features.run_each(parse, list(map(_parsing_size, batch.deliveries)), SMALL_BYTES)
            await batch.threads.executor.recall([job for job in parsed if isinstance(job, AdmittedJob)], batch.outputs)
            stored = await lookup
        finally:
            lookup.cancel()
        jobs, answers = [], []
        for job in parsed:
            if job.delivery.job_id in stored:
                answers.append(stored_answer(job, stored[job.delivery.job_id]))
            elif isinstance(job, RefusedJob):
                answers.append(refusal_answer(job))
            else:
                job.times.queue = started - job.delivery.received
                jobs.append(job)
        return jobs, answers

    async def _early_rejections(self, batch: _BatchContext) -> list[JobError | None]:
        """Check which jobs must be rejected before parsing. Return an error or None for each delivery.

        A delivery is rejected if it failed at intake, has expired, or has crashed the worker too often.
        """
        now_ms, overload = time.time() * 1000, self._metrics.lately_given_up.overload()
        rejections = []
        for delivery in batch.deliveries:
            error = delivery.error or delivery.expiry(now_ms, overload)
            crashes = await self._settler.count_start(delivery) if error is None and delivery.suspect else 0
            if crashes >= _MAX_SOLO_CRASHES:
                error = CrashesWorker(f"the worker process died {crashes} times while it worked on this job alone")
            elif crashes > 0:  # A suspect is alone in its batch.
                batch.fallback.earlier_error = CrashesWorker(
                    "the worker process died while it worked on this job alone"
                )
            rejections.append(error)
        return rejections

    async def _compute(self, batch: _BatchContext, group: JobGroup) -> list[ComputedJob]:
        batch.outputs.samples.update(group.oversized)
        if group.large:
            await self._compute_large(batch, group)
        elif group.runs:
            async with self._memory.reserved(sum(run.memory_bytes for run in group.runs)):
                filled = await batch.threads.executor.fill(group.runs, batch.outputs)
                batch.slot.leave_features()
                await batch.threads.executor.infer(filled, batch.outputs, batch.fallback.runners)
                del filled  # Frees the tensors with their reservation.
        batch.threads.executor.count_hits(group.jobs, batch.outputs)
        return await self._geometry_runner(batch, group).run(
            partial(read_outputs, group.jobs, batch.outputs.samples), small=True
        )

    async def _compute_anew(self, batch: _BatchContext, jobs: Sequence[AdmittedJob]) -> list[ComputedJob]:
        """Compute jobs that the batch's plan does not hold, because they have changed their version."""
        await batch.threads.executor.recall(jobs, batch.outputs)
        groups = plan(jobs, batch.outputs.samples, self._limits)
        computed = {id(done.job): done for group in groups for done in await self._compute(batch, group)}
        return [computed[id(job)] for job in jobs]

    async def _settle(self, batch: _BatchContext, answers: Sequence[Answer]) -> None:
        settled = await self._settler.settle(answers, batch.deliveries)
        batch.settled += settled
        self._on_settled(settled)

    def _record_run(
        self, slot: Batch[Delivery], timed: ModelVersion | None, parsing_s: float, version: ModelVersion, run: RunCost
    ) -> None:
        if version is timed and slot.is_in_flight:  # Large jobs and a slow canary say nothing about other jobs.
            run = RunCost(run.jobs, run.seconds + run.jobs * parsing_s, run.least_each_s + parsing_s)
            slot.record_run(run, time.monotonic())
            self._on_run(run)

    async def _beside_canary(
        self, batch: _BatchContext, steps: Sequence[Awaitable[None]], canary: Sequence[JobGroup]
    ) -> None:
        """Run production's steps, and answer the canary's small jobs. If only a slow canary is left, make room."""
        production = asyncio.ensure_future(all_of(steps))
        full_batch_s = batch.rollout.primary.model.session.full_batch_s
        warm_up_s = full_batch_s * len(batch.deliveries) / self._limits.max_batch_size

        async def make_room() -> None:
            await asyncio.wait([production])
            await batch.fallback.until_slow(lambda: max(warm_up_s, batch.slot.lane.in_flight_s))
            batch.slot.leave_flight()

        making_room = asyncio.create_task(make_room())
        try:
            await all_of([production, *(self._answer(batch, group) for group in canary if not group.large)])
        finally:
            making_room.cancel()

    # Large jobs

    async def _compute_large(self, batch: _BatchContext, group: JobGroup) -> None:
        """Compute a large job at low priority, as a sequence of separate inference runs.

        Small jobs can be processed between these runs, and several large jobs take turns.
        """
        executor = self._large_executor
        for run in group.runs:
            async with self._large_slots, self._memory.reserved(run.memory_bytes):
                if not any(job.delivery.held for job in group.jobs):
                    raise Unavailable("the connection to the broker was lost; the broker delivers the job again")
                await executor.infer(await executor.fill([run], batch.outputs), batch.outputs, batch.fallback.runners)

    def _geometry_runner(self, batch: _BatchContext, group: JobGroup) -> Runner:
        is_small = sum([len(job.samples) for job in group.jobs]) <= SMALL_SAMPLES
        return batch.threads.geometry if is_small else self._large_geometry

    # Faults

    async def _wait_for_next_version(
        self, held: Sequence[Delivery], slot: Batch[Delivery], fault: VersionAtFault
    ) -> None:
        """Hold the jobs until the faulty model version has been replaced, or their session is lost."""
        log.warning("batch.kept", jobs=len(held), reason=str(fault))
        slot.leave_features()
        await self._settler.clear_suspects(held)
        lost = [session.lost.wait() for session in {delivery.session for delivery in held}]
        await first_of(self._models.replaced(fault.rollout), *lost)

    async def _isolate_bug(
        self, deliveries: Sequence[Delivery], error: Exception, *, may_fall_back: bool
    ) -> list[_Attempt]:
        """Handle an unexpected exception, so that only the jobs that trigger it fail. Return the next attempts.

        Several jobs are run again, each alone. A lone job gets one more attempt, on production, if `may_fall_back`.
        """
        if len(deliveries) > 1:
            log.error("batch.internal_error", jobs=len(deliveries), exc_info=error)
            return [_Attempt([delivery]) for delivery in deliveries]
        if not deliveries:
            return []
        if may_fall_back:
            await self._settler.clear_suspects(deliveries)
            return [_Attempt(deliveries, job_error(error, deliveries[0]))]
        job = refuse(deliveries[0], job_error(error, deliveries[0]))
        try:
            await self._settler.settle([error_answer(job, job.error)], deliveries)
        except Exception as settle_error:
            log.exception("batch.released", jobs=1, reason=str(settle_error))
            await self._settler.release(deliveries)
        return []


def _is_work(group: JobGroup) -> bool:
    """Return whether the scheduler must allow time for a group. Cached jobs need none, and large ones give way."""
    return bool(group.runs) and not group.large


def _parsing_size(delivery: Delivery) -> int:
    """Return the size in bytes used to decide whether a job is parsed on the event loop or in a thread.

    Compressed bodies always count as large, because their real size is not known yet.
    """
    if delivery.compressed:
        return SMALL_BYTES + 1
    return len(delivery.dataset) * (_JSON_COST if delivery.content_type == JSON_CONTENT_TYPE else 1)
