"""Run a micro-batch from delivery to acknowledgement. `Pipeline._process` tells the story.

Before it, `intake` checks each message's envelope, and `scheduling` decides which jobs form a batch. Then:

    step       takes       gives                               modules
    admit      Delivery    a Job, or the Answer of a refusal   `admission`
    plan       Job         JobGroup                            `plan`
    compute    JobGroup    each job's results                  `executor`, `caching`, `results`
    answer     Job         Answer                              `answers`
    settle     Answer      the acknowledgement                 `settle`, `messages`

A refused job is never computed: its error is settled at once, unless Redis has an earlier outcome for its id.

The canary's jobs are handed over to production in two places: in admission if the canary refuses them or an earlier
attempt broke off, and in `_finish` if it fails on them. `_judge_versions` then decides whether to roll it back.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

import structlog

from heimdall.errors.jobs import CrashesWorker, JobError
from heimdall.infra.tasks import first_of
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from worker.batch.admission import admit, hand_over, refuse
from worker.batch.answers import Answer, encode_answers, stored_answer
from worker.batch.caching import BatchCache
from worker.batch.counting import JobCounter
from worker.batch.executor import Executor
from worker.batch.fallback.canary import Canary, CanaryRunner, better_attempt
from worker.batch.fallback.version_monitor import VersionAtFault, VersionMonitor
from worker.batch.job import Job
from worker.batch.plan import ComputeLimits, JobGroup, plan
from worker.batch.progress import Progress
from worker.batch.results import read_results
from worker.batch.scheduling.batcher import ProgressTimes
from worker.batch.scheduling.cost_model import RunCost
from worker.batch.scheduling.lanes import Batch
from worker.batch.settle import Settler
from worker.batch.threads import SMALL_BYTES, SMALL_ITEMS, LowPriority, Runner, Stage, all_of
from worker.jobs.delivery import Delivery
from worker.jobs.errors import job_error
from worker.jobs.memory_budget import MemoryBudget
from worker.rollout.plan import Rollout
from worker.rollout.versions import Models, ModelVersion
from worker.runtime.errors import Unavailable
from worker.store.cache import OutputCache
from worker.telemetry import tracing

log = structlog.get_logger(__name__)

_MAX_SOLO_CRASHES: Final = 2
"""Number of worker crashes after which a suspected poison message is refused.

Only crashes while the job ran alone count. One may be a coincidence, so the job then gets another try, on production.
"""
_LARGE_AT_ONCE: Final = 2
"""Maximum number of inference runs of large jobs that may be in progress at once.

With two, one run can compute its features while the model processes the other.
"""
_STAGES: Final = ("features", "session", "geometry")

OnSettled = Callable[[Sequence[Answer], Sequence[float]], None]
"""Takes acknowledged answers, and for each timed run the seconds that one job took to be computed, stored and sent."""


@dataclass(frozen=True, slots=True)
class _Context:
    """What the steps of one attempt at a micro-batch work with.

    Attributes:
        rollout: the model versions of this attempt. A swap affects only later ones.
        canary_runner: runs the canary, if there is one, on its own thread and with a time limit.
        job_ids: those of the whole batch, which its dead letters list.
    """

    rollout: Rollout[ModelVersion]
    executor: Executor
    canary_runner: CanaryRunner
    cache: BatchCache | None
    progress: Progress
    spans: tracing.JobSpans
    job_ids: Sequence[str]


class Pipeline:
    """Runs micro-batches. Several may be in progress at once; each stage processes them in order.

    Args:
        models: the model versions that serve.
        cache: cache of raw outputs, or None.
        on_settled: whatever follows the pipeline; must not block.
    """

    def __init__(  # noqa: PLR0913 - one argument per collaborator
        self,
        models: Models,
        settler: Settler,
        monitor: VersionMonitor,
        counter: JobCounter,
        limits: ComputeLimits,
        *,
        cache: OutputCache | None = None,
        on_settled: OnSettled = lambda *_: None,
    ) -> None:
        self._models = models
        self._settler = settler
        self._monitor = monitor
        self._counter = counter
        self._metrics = metrics = counter.metrics
        self._limits = limits
        self._cache = cache
        self._on_settled = on_settled
        self._memory = MemoryBudget(limits.memory_bytes)
        self._canary = Canary(metrics, limits.canary_timeout_s)
        normal, urgent = [Stage(name) for name in _STAGES], [Stage(f"urgent-{name}") for name in _STAGES]
        self._stages = normal + urgent
        self._normal, self._urgent = Executor(metrics, *normal), Executor(metrics, *urgent)
        self._large = Executor(metrics, *map(LowPriority, normal))
        self._large_slots = asyncio.Semaphore(_LARGE_AT_ONCE)  # First come, first served.

    @property
    def steps(self) -> ProgressTimes:
        """When the batches of each kind last completed a step."""
        return ProgressTimes(self._urgent.progress_at, self._normal.progress_at, self._large.progress_at)

    def fewest_receivers(self) -> int:
        """Return how many receivers a job needs to get a fix from any version that may answer it."""
        rollout = self._models.current
        answering = filter(None, (rollout.primary, rollout.canary)) if rollout else ()
        return max([FEWEST_RECEIVERS, *(version.model.contract.receivers.min_present for version in answering)])

    def close(self) -> None:
        """Stop the threads of all pipeline stages."""
        self._canary.close()
        for stage in self._stages:
            stage.close()

    async def run(
        self, deliveries: Sequence[Delivery], batch: Batch[Delivery], earlier_fault: JobError | None = None
    ) -> None:
        """Run one micro-batch to completion, which takes one attempt unless something fails.

        Every job ends up acknowledged or requeued. If its AMQP session was lost, the broker redelivers it.

        Args:
            earlier_fault: the exception that ended the last attempt at a lone job, which now bypasses the canary.
        """
        while held := [delivery for delivery in deliveries if delivery.held]:
            self._metrics.batch_size.observe(len(held))
            try:
                with self._models.lease() as rollout, tracing.batch(held) as spans:
                    await self._process(held, self._context(held, batch, rollout, spans), earlier_fault)
            except VersionAtFault as fault:
                deliveries = self._settler.unanswered(held)
                await self._wait_for_next_version(deliveries, batch, fault)
                continue
            except Unavailable as error:
                log.warning("batch.released", jobs=len(held), reason=str(error))
                await self._settler.release(held)
            except asyncio.CancelledError:  # A shutdown must not count as a crash of a suspected poison message.
                await self._settler.forgive_suspects([delivery for delivery in held if delivery.open])
                raise
            except Exception as error:
                may_be_canary = rollout.canary is not None and earlier_fault is None
                await self._isolate_bug(self._settler.unanswered(held), batch, error, may_be_canary=may_be_canary)
            return

    # The story

    async def _process(self, deliveries: Sequence[Delivery], context: _Context, earlier_fault: JobError | None) -> None:
        """Take a batch's jobs from delivery to acknowledgement."""
        jobs, ready_answers, parsing_s = await self._admit(deliveries, context, earlier_fault)
        groups = plan(jobs, self._limits)
        context.progress.planned(groups, parsing_s)

        # The steps run concurrently. Refusals and stored outcomes start first, as computing may block the event loop.
        steps = [self._settle(ready_answers, context)] if ready_answers else []
        ordinary = [group for group in groups if not group.large]
        steps += [self._finish(group, context) for group in ordinary if group.version is context.rollout.primary]
        if of_canary := [group for group in ordinary if group.version is not context.rollout.primary]:
            await self._finish_beside(steps, of_canary, context)
        else:
            await all_of(steps)

        if large := [group for group in groups if group.large]:
            context.progress.give_way()
            await all_of([self._finish(group, context) for group in large])

    async def _finish(self, group: JobGroup, context: _Context) -> None:
        """Compute a group's jobs, answer them, and settle them."""
        jobs, costs = group.jobs, await self._compute(group, context)
        if group.version is context.rollout.canary:
            jobs = await self._repeat_failures_on_production(jobs, context)
        context.progress.computed(group)

        with tracing.stage("geometry"):
            encode = partial(encode_answers, jobs, self._settler.policy.stale_after_s)
            answers = await self._geometry_runner(group, context).run(encode, small=True)
        await self._judge_versions(jobs, context)

        settling = self._settle(answers, context, costs)
        await all_of([settling, context.cache.remember(jobs)] if context.cache else [settling])

    # The steps

    async def _admit(
        self, deliveries: Sequence[Delivery], context: _Context, earlier_fault: JobError | None
    ) -> tuple[list[Job], list[Answer], float]:
        """Parse and check the jobs, while Redis looks for their stored outcomes.

        Returns:
            The jobs to compute; the answers for those that are refused or have a stored outcome; and the mean time
            that parsing a job took.
        """
        started = time.monotonic()
        refusals, crash = await self._screen(deliveries)
        lookup = asyncio.create_task(self._settler.look_up(context.job_ids))
        try:
            await asyncio.sleep(0)  # Send the lookup now, because parsing may block the event loop.
            parsed, parsing_s = await self._parse(deliveries, refusals, context, crash or earlier_fault)
            if context.cache:
                await context.cache.recall_by_input([job for job in parsed if isinstance(job, Job)])
            stored = await lookup
        finally:
            lookup.cancel()
        jobs, answers, model_name = [], [], self._settler.policy.model_name
        for entry in parsed:
            if entry.delivery.job_id in stored:
                answers.append(stored_answer(entry, stored[entry.delivery.job_id], model_name))
            elif isinstance(entry, Answer):
                answers.append(entry)
            else:
                entry.times.queue = started - entry.delivery.received - entry.delivery.fetch_s
                jobs.append(entry)
        return jobs, answers, parsing_s

    async def _screen(self, deliveries: Sequence[Delivery]) -> tuple[list[JobError | None], JobError | None]:
        """Find the jobs that failed at intake, have expired, or crash the worker. They are refused without parsing.

        Returns:
            An error or None for each job, and the crash if a suspect has had only one. A suspect is alone in its batch.
        """
        now_ms, overload = time.time() * 1000, self._metrics.lately_given_up.overload()
        refusals, crash = [], None
        for delivery in deliveries:
            error = delivery.error or delivery.expiry(now_ms, overload)
            crashes = await self._settler.count_start(delivery) if error is None and delivery.suspect else 0
            if crashes >= _MAX_SOLO_CRASHES:
                error = CrashesWorker(f"the worker process died {crashes} times while it worked on this job alone")
            elif crashes > 0:
                crash = CrashesWorker("the worker process died while it worked on this job alone")
            refusals.append(error)
        return refusals, crash

    async def _parse(
        self,
        deliveries: Sequence[Delivery],
        refusals: Sequence[JobError | None],
        context: _Context,
        earlier_fault: JobError | None,
    ) -> tuple[list[Job | Answer], float]:
        """Admit or refuse each job, large ones in a thread. Also return the mean time that this took."""
        parsed: list[Job | Answer] = []
        seconds, rollout, max_overlap = [], context.rollout, self._limits.max_overlap

        def parse(part: range) -> None:
            began = time.perf_counter()
            for index in part:
                delivery, error = deliveries[index], refusals[index]
                parsed.append(
                    refuse(delivery, error) if error else admit(delivery, rollout, max_overlap, earlier_fault)
                )
            seconds.append(time.perf_counter() - began)

        with tracing.stage("read"):
            await context.executor.features.run_each(parse, [each.weight_bytes for each in deliveries], SMALL_BYTES)
        return parsed, sum(seconds) / len(deliveries)

    async def _compute(self, group: JobGroup, context: _Context) -> list[RunCost]:
        """Give a group's jobs their results: compute the features, run ONNX, and read the fixes. Return the costs."""
        executor, version, cache, costs = context.executor, group.version, context.cache, []
        runner = context.canary_runner if version is context.rollout.canary else None
        if group.large:
            await self._run_large(group, cache, runner)
        elif group.runs:
            async with self._memory.reserved(sum(group.run_bytes)):
                runs = await executor.fill(version, group.runs, cache)
                context.progress.has_features()
                costs = context.progress.ran(version, await executor.infer(version, runs, cache, runner))
                del runs  # Frees the tensors with their reservation.
        if cache:
            cache.count_hits(group.jobs)
        await self._geometry_runner(group, context).run(partial(read_results, group), small=True)
        return costs

    async def _judge_versions(self, jobs: Sequence[Job], context: _Context) -> None:
        """Count each version's failures, and begin to roll back one that is faulty.

        A rollback runs in the background. But if production keeps failing, this waits until the cause is known.

        Raises:
            VersionAtFault: production is faulty. Its errors are not sent, and `run` keeps the jobs for its successor.
        """
        canary = context.rollout.canary
        if canary is not None and (reason := self._canary.judge(canary, jobs, context.canary_runner)):
            self._monitor.begin_rollback(canary, reason)
        await self._monitor.judge_production(jobs, context.rollout)

    async def _settle(self, answers: Sequence[Answer], context: _Context, costs: Sequence[RunCost] = ()) -> None:
        """Store, send and acknowledge answers. Then count them, and pass them on."""
        started = time.perf_counter()
        settled = await self._settler.settle(answers, context.job_ids)
        round_trips_s = time.perf_counter() - started
        self._counter.count_answers(settled)
        context.spans.record(settled)
        self._on_settled(settled, [cost.seconds / cost.jobs + round_trips_s for cost in costs])

    def _context(
        self, held: Sequence[Delivery], batch: Batch[Delivery], rollout: Rollout[ModelVersion], spans: tracing.JobSpans
    ) -> _Context:
        return _Context(
            rollout,
            self._urgent if batch.is_urgent else self._normal,
            self._canary.runner(rollout.primary),
            None if self._cache is None else BatchCache(self._cache, self._metrics),
            Progress(batch, rollout, self._limits.max_batch_size),
            spans,
            [delivery.job_id for delivery in held if delivery.job_id],
        )

    # The canary

    async def _repeat_failures_on_production(self, jobs: Sequence[Job], context: _Context) -> list[Job]:
        """Take the canary's jobs, and return for each the attempt that is to be answered."""
        production, max_overlap = context.rollout.primary, self._limits.max_overlap
        repeats = {job: hand_over(job, production, max_overlap) for job in jobs if job.fixes < len(job.items)}
        admitted = [job for job in repeats.values() if job.refusal is None]
        if context.cache:
            await context.cache.recall_by_input(admitted)
        for group in plan(admitted, self._limits):
            await self._compute(group, context)
        return [better_attempt(job, repeats[job]) if job in repeats else job for job in jobs]

    async def _finish_beside(
        self, other_steps: Sequence[Awaitable[None]], of_canary: Sequence[JobGroup], context: _Context
    ) -> None:
        """Finish the canary's groups beside the batch's other steps. If only a slow canary is left, give way."""
        others = asyncio.ensure_future(all_of(other_steps))

        async def give_way() -> None:
            await asyncio.wait([others])
            await self._canary.until_slow(partial(context.progress.expected_run_s, len(context.job_ids)))
            context.progress.give_way()

        giving_way = asyncio.create_task(give_way())
        try:
            await all_of([others, *(self._finish(group, context) for group in of_canary)])
        finally:
            giving_way.cancel()

    # Large jobs

    async def _run_large(self, group: JobGroup, cache: BatchCache | None, runner: Runner | None) -> None:
        """Compute a large job at low priority, run by run, so that small jobs and other large ones get their turns."""
        executor, version = self._large, group.version
        for items, run_bytes in zip(group.runs, group.run_bytes, strict=True):
            async with self._large_slots, self._memory.reserved(run_bytes):
                if not any(job.delivery.held for job in group.jobs):
                    raise Unavailable("the connection to the broker was lost; the broker delivers the job again")
                await executor.infer(version, await executor.fill(version, [items], cache), cache, runner)

    def _geometry_runner(self, group: JobGroup, context: _Context) -> Runner:
        is_small = sum([len(job.items) for job in group.jobs]) <= SMALL_ITEMS
        return (context.executor if is_small else self._large).geometry

    # Faults

    async def _wait_for_next_version(
        self, held: Sequence[Delivery], batch: Batch[Delivery], fault: VersionAtFault
    ) -> None:
        """Hold the jobs until the faulty model version has been replaced, or their session is lost."""
        log.warning("batch.kept", jobs=len(held), reason=str(fault))
        batch.free_features_stage()
        await self._settler.forgive_suspects(held)
        lost = [session.lost.wait() for session in {delivery.session for delivery in held}]
        await first_of(self._models.replaced(fault.rollout), *lost)

    async def _isolate_bug(
        self, unanswered: Sequence[Delivery], batch: Batch[Delivery], error: Exception, *, may_be_canary: bool
    ) -> None:
        """Handle an unexpected exception, so that only the jobs that trigger it fail.

        Several jobs are run again, each alone. A lone job gets one more attempt, on production, if `may_be_canary`.
        """
        if len(unanswered) > 1:
            log.error("batch.internal_error", jobs=len(unanswered), exc_info=error)
            error.__traceback__ = None  # Its frames hold the features of the whole batch.
            for delivery in unanswered:
                await self.run([delivery], batch)
        elif unanswered and may_be_canary:
            await self._settler.forgive_suspects(unanswered)
            await self.run(unanswered, batch, job_error(error, unanswered[0]))
        elif unanswered:
            answer = refuse(unanswered[0], job_error(error, unanswered[0]))
            try:
                self._counter.count_answers(await self._settler.settle([answer], ()))
            except Exception as settle_error:
                log.exception("batch.released", jobs=1, reason=str(settle_error))
                await self._settler.release(unanswered)
