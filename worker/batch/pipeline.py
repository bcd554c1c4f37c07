"""Run a micro-batch from delivery to acknowledgement.

read jobs while stored outcomes are looked up → cache → features → cache → ONNX run → results
→ store → dead letters → replies and events (confirmed) → acknowledgements
"""

import asyncio
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Final

import structlog

from heimdall.job_errors import Expired
from worker.batch.batcher import BatchSlot, LeaveFeatures
from worker.batch.compute.executor import Locator
from worker.batch.compute.plan import TURN_IQ
from worker.batch.compute.threads import Stage, all_of
from worker.batch.compute.validate import unexpected
from worker.batch.job import Job, Sample
from worker.batch.results.encode import decode_rows
from worker.batch.results.settle import Settler, take_stored
from worker.batch.version_monitor import VersionAtFault, VersionMonitor
from worker.errors import Unavailable
from worker.rollout.plan import Rollout
from worker.rollout.versions import Models, ModelVersion
from worker.tasks import first_of
from worker.telemetry import tracing
from worker.telemetry.metrics import Metrics

log = structlog.get_logger(__name__)

SMALL_SAMPLES: Final = 32
"""Decoding and encoding this many samples takes about 2 ms."""


class Pipeline:
    """Runs micro-batches. Several may be in progress at once; each stage processes them in order.

    Args:
        models: the model versions that serve.
        locator: computes samples.
        settler: looks up stored outcomes, and settles jobs.
        trial: detects faulty model versions.
        metrics: counts batches.
    """

    def __init__(
        self, models: Models, locator: Locator, settler: Settler, trial: VersionMonitor, metrics: Metrics
    ) -> None:
        self._models = models
        self._locator = locator
        self._settler = settler
        self._trial = trial
        self._metrics = metrics
        self._geometry = Stage("geometry")

    def close(self) -> None:
        """Stop the thread."""
        self._geometry.close()

    async def run(self, jobs: Sequence[Job], place: BatchSlot) -> None:
        """Run one micro-batch to completion. Every job is settled, released, or left to a lost session.

        Args:
            jobs: jobs of which nothing is computed yet.
            place: the place that the batch leaves step by step.
        """
        jobs = _held(jobs)
        try:
            if jobs:
                self._metrics.batch_size.observe(len(jobs))
                with tracing.batch(jobs):
                    await self._run(jobs, place)
        except VersionAtFault as fault:
            log.warning("batch.kept", jobs=len(jobs), reason=str(fault))
            place.leave_features()
            await self._settler.clear_suspects(jobs)
            lost = [session.lost.wait() for session in {job.session for job in jobs}]
            await first_of(self._models.replaced(fault.rollout), *lost)
            await self.run([job.again() for job in jobs], place)
        except Unavailable as error:
            log.warning("batch.released", jobs=len(jobs), reason=str(error))
            await self._settler.release(jobs)
        except asyncio.CancelledError:  # The worker stops, which is no fault of a suspect.
            await self._settler.clear_suspects([job for job in jobs if job.open])
            raise
        except Exception as error:
            await self._after_bug([job for job in jobs if job.open], error, place)

    async def _run(self, jobs: list[Job], place: BatchSlot) -> None:
        _start_clock(jobs)
        await self._settler.count_suspects(jobs)
        with self._models.lease() as rollout:
            await self._read(jobs, rollout)
            open_ = [job for job in jobs if job.outcome is None and job.error is None]
            closed = [job for job in jobs if job.outcome is not None or job.error is not None]
            small: list[list[Job]] = []
            large: list[list[Job]] = []
            for group in _packed(open_, self._locator.max_batch_size):
                (small if self._locator.in_one_turn(_samples(group)) else large).append(group)
            if not small:
                place.leave_features()
            steps = [self._settler.settle(closed)] if closed else []  # First, since features may block the event loop.
            await all_of(steps + [self._locate(group, rollout, place.leave_features) for group in small])
            if large:
                place.step_aside()
                await all_of([self._locate(group, rollout, place.leave_features) for group in large])

    async def _read(self, jobs: Sequence[Job], rollout: Rollout[ModelVersion]) -> None:
        """Read jobs and look up their cached rows, while Redis looks for their stored outcomes."""
        lookup = asyncio.create_task(self._settler.look_up(jobs))
        try:
            await asyncio.sleep(0)  # Sends the request, since reading may block the event loop.
            await self._locator.read(jobs, rollout)
            await self._locator.recall(_cached(job for job in jobs if job.error is None))
            stored = await lookup
        finally:
            lookup.cancel()
        for job in jobs:
            if job.job_id in stored:
                take_stored(job, stored[job.job_id])

    async def _locate(self, jobs: list[Job], rollout: Rollout[ModelVersion], leave_features: LeaveFeatures) -> None:
        await self._locator.locate(_samples(jobs), leave_features)
        if rollout.canary is None:
            with tracing.stage("geometry"):
                await self._in_geometry(self._decode_and_encode, jobs)
        else:
            await self._in_geometry(decode_rows, jobs)
            await self._rescue(jobs, rollout.canary, rollout)
            with tracing.stage("geometry"):
                await self._in_geometry(self._settler.encode, jobs)
        self._trial.judge_production(jobs, rollout)
        steps = [self._settler.settle(jobs)]
        if cached := _cached(jobs):
            steps.append(self._locator.remember(cached))
        await all_of(steps)
        self._trial.compare(jobs, rollout)

    async def _in_geometry(self, step: Callable[[Sequence[Job]], None], jobs: Sequence[Job]) -> None:
        """Compute positions, ellipses or JSON: on the event loop for few samples, otherwise in a thread."""
        small = len(_samples(jobs)) <= SMALL_SAMPLES
        await self._geometry.run(partial(step, jobs), small=small, aside=not small)

    def _decode_and_encode(self, jobs: Sequence[Job]) -> None:
        decode_rows(jobs)
        self._settler.encode(jobs)

    async def _rescue(self, jobs: Sequence[Job], canary: ModelVersion, rollout: Rollout[ModelVersion]) -> None:
        """Run the jobs on which the canary failed again on production, before they are answered."""
        tried = [job for job in jobs if job.version is canary]
        samples = len(_samples(tried))
        failures = {job: count for job in tried if (count := job.model_failures)}
        if failures:
            self._metrics.reruns.inc(len(failures))
            await self._locator.read(list(failures), Rollout(rollout.primary))
            again = [job for job in failures if job.error is None]
            await self._locator.recall(_cached(again))
            await self._locator.locate(_samples(again), lambda: None)
            await self._in_geometry(decode_rows, again)
        located = [job for job in failures if job.error is None and not job.model_failures]
        self._trial.judge_canary(canary, samples, sum(failures[job] for job in located))

    async def _after_bug(self, jobs: list[Job], error: Exception, place: BatchSlot) -> None:
        """Handle a bug that no single job accounts for: run each job alone, so that only those at fault fail."""
        if len(jobs) > 1:
            log.error("batch.internal_error", jobs=len(jobs), exc_info=error)
            for job in jobs:
                await self.run([job.again()], place)
            return
        for job in jobs:
            await self._fail(job.again(), error)

    async def _fail(self, job: Job, error: Exception) -> None:
        job.digest_input()
        job.error = unexpected(error, job)
        try:
            await self._settler.settle([job])
        except Exception as second:
            log.exception("batch.released", jobs=1, reason=str(second))
            await self._settler.release([job])


def _held(jobs: Iterable[Job]) -> list[Job]:
    """The jobs that can still be settled. Sets their `batch_job_ids`."""
    held = [job for job in jobs if job.held]
    batch_job_ids = tuple(job.job_id for job in held if job.job_id)
    for job in held:
        job.batch_job_ids = batch_job_ids
    return held


def _start_clock(jobs: Iterable[Job]) -> None:
    now, now_ms = time.monotonic(), time.time() * 1000
    for job in jobs:
        job.timings.queue = now - job.received
        job.error = job.problem
        deadline = job.headers.deadline_ms
        if job.error is None and deadline is not None and now_ms > deadline:
            job.error = Expired(f"the deadline passed {now_ms - deadline:.0f} ms before the job was computed")


def _samples(jobs: Iterable[Job]) -> list[Sample]:
    return [sample for job in jobs for sample in job.samples]


def _cached(jobs: Iterable[Job]) -> list[Sample]:
    """Samples that use the cache."""
    return [sample for sample in _samples(jobs) if sample.front_key is not None]


def _packed(jobs: Iterable[Job], size: int) -> Iterator[list[Job]]:
    """Group jobs into one turn's work each, so that small jobs do not wait for a large one."""
    group: list[Job] = []
    filled = filled_iq = 0
    for job in jobs:
        job_iq = job.iq_count
        if group and (filled + len(job.samples) > size or filled_iq + job_iq > TURN_IQ):
            yield group
            group, filled, filled_iq = [], 0, 0
        group.append(job)
        filled += len(job.samples)
        filled_iq += job_iq
    if group:
        yield group
