"""Run a micro-batch from delivery to acknowledgement. `Pipeline._process` tells the story.

Before it, `intake` checks each message's envelope, and `scheduler` decides which jobs form a `Batch`. Then:

    step       input                   output            modules
    admit      Delivery                AdmittedJob       `admission`
    plan       AdmittedJob             JobGroup          `plan`
    compute    JobGroup                ComputedJob       `executor`, `answers`
    answer     ComputedJob             Answer            `answers`
    settle     Answer                  acknowledgement   `settle`, `messages`

The sections after these steps handle the special cases: the order of groups, large jobs, a faulty production version,
and unexpected exceptions. All about the canary is in `canary`.
"""

import asyncio
import time
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

import structlog

from heimdall.errors.jobs import CrashesWorker, JobError
from heimdall.infra.tasks import first_of
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from worker.batch.admission import AdmissionRules, AdmittedJob, RefusedJob, admit, job_error, refuse
from worker.batch.answers import (
    Answer,
    ComputedJob,
    encode_answers,
    error_answer,
    read_outputs,
    refusal_answer,
    stored_answer,
)
from worker.batch.executor import BatchOutputs, Executor
from worker.batch.fallback.canary import Canary, CanaryFallback
from worker.batch.fallback.version_monitor import VersionAtFault, VersionMonitor
from worker.batch.plan import ComputeLimits, JobGroup, plan
from worker.batch.scheduling.batcher import ProgressTimes
from worker.batch.scheduling.cost_model import RunCost
from worker.batch.scheduling.lanes import Batch
from worker.batch.settle import Settler
from worker.batch.threads import SMALL_BYTES, SMALL_ITEMS, LowPriority, Runner, Stage, all_of
from worker.jobs.delivery import Delivery
from worker.jobs.memory_budget import MemoryBudget
from worker.rollout.plan import Rollout
from worker.rollout.versions import Models, ModelVersion
from worker.runtime.errors import Unavailable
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
class _Context:
    """What the steps of one attempt at a micro-batch share.

    Attributes:
        deliveries: the batch's jobs that this attempt is to finish.
        batch: the scheduler's record of the batch, to which the steps report their progress.
        rollout: the model versions of this attempt. A swap affects only later ones.
        canary: None unless the roll-out has a canary.
        outputs: the model's raw outputs, from the cache or from ONNX runs.
        settled: collects the answers that were sent.
        parsing_s: the mean time that parsing a job took.
        timed: the version whose runs tell the scheduler how fast the worker is.
    """

    deliveries: Sequence[Delivery]
    batch: Batch[Delivery]
    threads: _Threads
    rollout: Rollout[ModelVersion]
    canary: CanaryFallback | None
    outputs: BatchOutputs = field(default_factory=BatchOutputs)
    settled: list[Answer] = field(default_factory=list)
    parsing_s: float = 0.0
    timed: ModelVersion | None = None

    def own_runner(self, version: ModelVersion) -> Runner | None:
        """Return the thread that a version has to itself, if any."""
        return self.canary.runner if self.canary and version is self.canary.version else None


class _Plan(NamedTuple):
    """A batch's jobs in groups. Each version's are answered apart, so that neither waits for the other."""

    production: Sequence[JobGroup]
    canary: Sequence[JobGroup]


_Finish = Callable[[JobGroup], Awaitable[None]]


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
    def steps(self) -> ProgressTimes:
        """When the batches of each kind last completed a step."""
        return ProgressTimes(
            self._urgent.executor.progress_at, self._normal.executor.progress_at, self._large_executor.progress_at
        )

    def fewest_receivers(self) -> int:
        """Return how many receivers a job needs to get a fix from any version that may answer it."""
        rollout = self._models.current
        answering = filter(None, (rollout.primary, rollout.canary)) if rollout else ()
        return max([FEWEST_RECEIVERS, *(version.model.contract.receivers.min_present for version in answering)])

    def close(self) -> None:
        """Stop the threads of all pipeline stages."""
        for stage in (self._normal, self._urgent, self._canary):
            stage.close()

    async def run(self, deliveries: Sequence[Delivery], batch: Batch[Delivery]) -> None:
        """Run one micro-batch to completion, which takes one attempt unless something fails.

        Every job ends up acknowledged or requeued. If its AMQP session was lost, the broker redelivers it.
        """
        attempts = deque([_Attempt(deliveries)])
        while attempts:
            attempts.extendleft(reversed(await self._attempt(attempts.popleft(), batch)))

    async def _process(self, context: _Context) -> None:
        """Take a batch's jobs from delivery to acknowledgement."""
        jobs, ready_answers = await self._admit(context)
        planned = self._plan(context, jobs)

        async def finish(group: JobGroup) -> None:
            computed = await self._compute(context, group)
            answers = await self._answer(context, group, computed)
            await self._settle(context, answers, computed)

        await self._finish_all(context, ready_answers, planned, finish)

    # The steps

    async def _admit(self, context: _Context) -> tuple[list[AdmittedJob], list[Answer]]:
        """Parse and validate the jobs, while Redis looks for their stored outcomes.

        Returns:
            The jobs to compute, and ready answers for the jobs that were rejected or already have a stored outcome.
        """
        started = time.monotonic()
        rejections = await self._early_rejections(context)
        lookup = asyncio.create_task(self._settler.look_up(context.deliveries))
        try:
            await asyncio.sleep(0)  # Send the lookup now, because parsing may block the event loop.
            parsed = await self._parse(context, rejections)
            admitted = [job for job in parsed if isinstance(job, AdmittedJob)]
            await context.threads.executor.recall(admitted, context.outputs)  # Fetches cached model outputs.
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
                job.times.queue = started - job.delivery.received - job.delivery.fetch_s
                jobs.append(job)
        return jobs, answers

    def _plan(self, context: _Context, jobs: Sequence[AdmittedJob]) -> _Plan:
        """Divide the jobs into groups that are answered together, and what is not cached into ONNX runs."""
        of_canary: list[AdmittedJob] = []
        if canary := context.canary:
            of_canary = [job for job in jobs if job.version is canary.version]
            jobs = [job for job in jobs if job.version is not canary.version]
        cached = context.outputs.by_item
        planned = _Plan(plan(jobs, cached, self._limits), plan(of_canary, cached, self._limits))
        self._report_jobs_left(context.batch, planned)
        # Runs that share a processor slow each other, and two versions differ in speed. So only one of them is timed.
        context.timed = context.rollout.primary if any(map(_timed_jobs, planned.production)) else context.rollout.canary
        return planned

    async def _compute(self, context: _Context, group: JobGroup) -> list[ComputedJob]:
        """Give each job of a group its fixes or errors. Production computes those on which the canary fails."""
        computed = await self._run_model(context, group)
        if context.canary:
            computed = await context.canary.complete(computed, partial(self._compute_handed_over, context))
        context.batch.finish_jobs(_timed_jobs(group))
        return computed

    async def _answer(self, context: _Context, group: JobGroup, computed: Sequence[ComputedJob]) -> list[Answer]:
        """Encode each job's result or error.

        Raises:
            VersionAtFault: the errors are production's fault, so they must not be sent.
        """
        with tracing.stage("geometry"):
            encode = partial(encode_answers, computed, self._settler.policy.stale_after_s)
            answers = await self._geometry_runner(context, group).run(encode, small=True)
        if context.canary:
            context.canary.judge(computed)
        await self._monitor.judge_production(computed, context.rollout)
        return answers

    async def _settle(self, context: _Context, answers: Sequence[Answer], computed: Sequence[ComputedJob] = ()) -> None:
        """Store, send and acknowledge answers. Meanwhile, cache the model's outputs for the `computed` jobs."""

        async def settle() -> None:
            settled = await self._settler.settle(answers, context.deliveries)
            context.settled += settled
            self._on_settled(settled)

        if computed and self._rules.caching:
            await all_of([settle(), context.threads.executor.remember(computed, context.outputs)])
        else:
            await settle()

    # Parts of the steps

    async def _early_rejections(self, context: _Context) -> list[JobError | None]:
        """Check which jobs must be rejected before parsing. Return an error or None for each delivery.

        A delivery is rejected if it failed at intake, has expired, or has crashed the worker too often.
        """
        now_ms, overload = time.time() * 1000, self._metrics.lately_given_up.overload()
        rejections = []
        for delivery in context.deliveries:
            error = delivery.error or delivery.expiry(now_ms, overload)
            crashes = await self._settler.count_start(delivery) if error is None and delivery.suspect else 0
            if crashes >= _MAX_SOLO_CRASHES:
                error = CrashesWorker(f"the worker process died {crashes} times while it worked on this job alone")
            elif crashes > 0 and context.canary:  # A suspect is alone in its batch.
                context.canary.earlier_error = CrashesWorker(
                    "the worker process died while it worked on this job alone"
                )
            rejections.append(error)
        return rejections

    async def _parse(self, context: _Context, rejections: Sequence[JobError | None]) -> list[AdmittedJob | RefusedJob]:
        """Parse each job that is not rejected yet, and check it against its version. Large ones go to a thread."""
        deliveries, parsed = context.deliveries, list[AdmittedJob | RefusedJob]()

        def parse(part: range) -> None:
            began = time.perf_counter()
            for index in part:
                delivery, error = deliveries[index], rejections[index]
                job = admit(delivery, context.rollout, self._rules) if error is None else refuse(delivery, error)
                parsed.append(context.canary.hand_over_if_refused(job) if context.canary else job)
            context.parsing_s += (time.perf_counter() - began) / len(deliveries)

        with tracing.stage("read"):
            await context.threads.features.run_each(parse, [each.weight_bytes for each in deliveries], SMALL_BYTES)
        return parsed

    async def _run_model(self, context: _Context, group: JobGroup) -> list[ComputedJob]:
        """Compute a group's features, run ONNX on them, and read the fixes from the outputs."""
        executor, outputs = context.threads.executor, context.outputs
        outputs.by_item.update(group.oversized)
        if group.large:
            await self._run_large(context, group)
        elif group.runs:
            async with self._memory.reserved(sum(run.memory_bytes for run in group.runs)):
                filled = await executor.fill(group.version, group.runs, outputs)
                context.batch.free_features_stage()
                costs = await executor.infer(filled, outputs, context.own_runner(group.version))
                self._report_costs(context, group.version, costs)
                del filled  # Frees the tensors with their reservation.
        executor.count_hits(group.jobs, outputs)
        read = partial(read_outputs, group.jobs, outputs.by_item)
        return await self._geometry_runner(context, group).run(read, small=True)

    async def _compute_handed_over(self, context: _Context, jobs: Sequence[AdmittedJob]) -> list[ComputedJob]:
        """Compute jobs that the canary has handed over to production, and that the batch's plan therefore lacks."""
        await context.threads.executor.recall(jobs, context.outputs)
        groups = plan(jobs, context.outputs.by_item, self._limits)
        computed = {id(done.job): done for group in groups for done in await self._run_model(context, group)}
        return [computed[id(job)] for job in jobs]

    @staticmethod
    def _report_jobs_left(batch: Batch[Delivery], planned: _Plan) -> None:
        """Tell the scheduler how many jobs need computing."""
        batch.jobs_left = sum(map(_timed_jobs, planned.production)) + sum(map(_timed_jobs, planned.canary))
        if not batch.jobs_left:
            batch.free_features_stage()

    def _report_costs(self, context: _Context, version: ModelVersion, costs: Sequence[RunCost]) -> None:
        """Tell the scheduler how long a version's runs have taken, with the parsing of their jobs."""
        batch, parsing_s = context.batch, context.parsing_s
        if version is not context.timed or not batch.is_in_flight:  # A slow canary says nothing about other jobs.
            return
        for cost in costs:
            run = RunCost(cost.jobs, cost.seconds + cost.jobs * parsing_s, cost.least_each_s + parsing_s)
            batch.record_run(run, time.monotonic())
            self._on_run(run)

    # The order of groups

    async def _finish_all(
        self, context: _Context, ready_answers: Sequence[Answer], planned: _Plan, finish: _Finish
    ) -> None:
        """Settle the ready answers and finish the ordinary groups, all at once. Large jobs follow in the background."""
        # The ready answers come first, because features may block the event loop.
        steps: list[Awaitable[None]] = [self._settle(context, ready_answers)] if ready_answers else []
        steps += [finish(group) for group in planned.production if not group.large]
        if planned.canary:
            await self._beside_canary(context, steps, [finish(group) for group in planned.canary if not group.large])
        else:
            await all_of(steps)
        if large := [group for group in (*planned.production, *planned.canary) if group.large]:
            context.batch.move_to_background()
            await all_of([finish(group) for group in large])

    async def _beside_canary(
        self, context: _Context, production_steps: Sequence[Awaitable[None]], canary_steps: Sequence[Awaitable[None]]
    ) -> None:
        """Run the steps of both versions. If only a slow canary is left, move the batch to the background."""
        production = asyncio.ensure_future(all_of(production_steps))
        full_batch_s = context.rollout.primary.model.session.full_batch_s
        warm_up_s = full_batch_s * len(context.deliveries) / self._limits.max_batch_size

        async def make_room() -> None:
            await asyncio.wait([production])
            await self._canary.until_slow(lambda: max(warm_up_s, context.batch.lane.in_flight_s))
            context.batch.move_to_background()

        making_room = asyncio.create_task(make_room())
        try:
            await all_of([production, *canary_steps])
        finally:
            making_room.cancel()

    # Large jobs

    async def _run_large(self, context: _Context, group: JobGroup) -> None:
        """Compute a large job at low priority, as a sequence of separate inference runs.

        Small jobs can be processed between these runs, and several large jobs take turns.
        """
        executor, outputs, runner = self._large_executor, context.outputs, context.own_runner(group.version)
        for run in group.runs:
            async with self._large_slots, self._memory.reserved(run.memory_bytes):
                if not any(job.delivery.held for job in group.jobs):
                    raise Unavailable("the connection to the broker was lost; the broker delivers the job again")
                await executor.infer(await executor.fill(group.version, [run], outputs), outputs, runner)

    def _geometry_runner(self, context: _Context, group: JobGroup) -> Runner:
        is_small = sum([len(job.items) for job in group.jobs]) <= SMALL_ITEMS
        return context.threads.geometry if is_small else self._large_geometry

    # Attempts and faults

    async def _attempt(self, attempt: _Attempt, batch: Batch[Delivery]) -> list[_Attempt]:
        """Process jobs once. Return the further attempts that are needed to finish them."""
        held = [delivery for delivery in attempt.deliveries if delivery.held]
        if not held:
            return []
        self._metrics.batch_size.observe(len(held))
        may_fall_back = False
        try:
            with self._models.lease() as rollout:
                canary = None
                if rollout.canary is not None:
                    canary = CanaryFallback(self._canary, rollout, self._rules, attempt.earlier_error)
                    may_fall_back = attempt.earlier_error is None
                context = _Context(held, batch, self._urgent if batch.is_urgent else self._normal, rollout, canary)
                with tracing.batch(held, context.settled):
                    await self._process(context)
        except VersionAtFault as fault:
            await self._wait_for_next_version(held, batch, fault)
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

    async def _wait_for_next_version(
        self, held: Sequence[Delivery], batch: Batch[Delivery], fault: VersionAtFault
    ) -> None:
        """Hold the jobs until the faulty model version has been replaced, or their session is lost."""
        log.warning("batch.kept", jobs=len(held), reason=str(fault))
        batch.free_features_stage()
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


def _timed_jobs(group: JobGroup) -> int:
    """Return the number of jobs for which the scheduler must allow time. Cached ones need none; large ones give way."""
    return len(group.jobs) if group.runs and not group.large else 0
