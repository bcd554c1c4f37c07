"""Compute a row of raw model output for each sample: cache, features, cache, ONNX run.

The cache is used twice. A lookup by input digest saves both features and inference. A lookup by the computed tensors
saves inference, if the model is slower than the lookup.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from typing import Final

from heimdall.wire.job import JSON_CONTENT_TYPE
from worker.batch.batcher import LeaveFeatures
from worker.batch.compute.inference import Inference
from worker.batch.compute.memory_budget import MemoryBudget
from worker.batch.compute.plan import TURN_IQ, ComputeLimits, Run, plan_runs, sound_runs, turns
from worker.batch.compute.threads import SMALL_BYTES, SMALL_IQ, Stage, all_of
from worker.batch.compute.validate import read_jobs
from worker.batch.job import Job, Sample
from worker.errors import Unavailable
from worker.rollout.plan import Rollout
from worker.rollout.versions import ModelVersion
from worker.store.cache import FrontEntry, OutputCache, Row
from worker.telemetry import tracing
from worker.telemetry.metrics import Metrics

_LARGE_AT_ONCE: Final = 2
"""Jobs of several turns that are computed at once: one in the features stage, one in the session."""


class Locator:
    """Computes samples. Several batches may be in progress: one in features, one in the session, the others waiting.

    Args:
        cache: cache of raw outputs, or None.
        metrics: counts runs and cache hits.
        limits: limits on concurrent work.
    """

    def __init__(self, cache: OutputCache | None, metrics: Metrics, limits: ComputeLimits) -> None:
        self._cache = cache
        self._metrics = metrics
        self.limits = limits
        self.max_batch_size = limits.max_batch_size
        self._filled_at = time.monotonic()
        self._room = MemoryBudget(limits.memory_bytes)
        self._large = asyncio.Semaphore(_LARGE_AT_ONCE)  # Fair: large jobs take turns.
        self._features = Stage("features")
        self._inference = Inference(metrics)

    @property
    def progress_at(self) -> float:
        """When any batch last completed a step, monotonic seconds."""
        return max(self._filled_at, self._inference.progress_at)

    async def read(self, jobs: Sequence[Job], rollout: Rollout[ModelVersion]) -> None:
        """Hash, parse and validate each job. Errors are stored in the job's `error`."""

        def reading(part: range) -> None:
            some, caching = jobs[part.start : part.stop], self._cache is not None
            read_jobs(some, rollout, caching=caching, max_overlap=self.limits.max_overlap)

        with tracing.stage("read"):
            await self._features.run_each(reading, [_reading_size(job) for job in jobs], SMALL_BYTES)

    async def recall(self, samples: Sequence[Sample]) -> None:
        """Look up cached rows by input digest, for samples with a front key. Call it before `locate`."""
        if self._cache is None or not samples:
            return
        fronts = await self._cache.fronts([sample.front_key for sample in samples if sample.front_key])
        rows = await self._cache.rows([entry.row_key for entry in fronts.values()])
        for sample in samples:
            entry = fronts.get(sample.front_key or b"")
            row = rows.get(entry.row_key) if entry else None
            self._metrics.cache.labels("front", "hit" if row else "miss").inc()
            if entry is not None and row is not None:
                _reuse(sample, entry, row)

    def in_one_turn(self, samples: Sequence[Sample]) -> bool:
        """Whether the samples are few and short enough to be computed in one turn."""
        return len(samples) <= self.max_batch_size and sum(sample.iq_count for sample in samples) <= TURN_IQ

    async def locate(self, samples: Sequence[Sample], leave_features: LeaveFeatures) -> None:
        """Set the row of raw output, or the error, of each sample.

        Args:
            samples: any number. If they exceed one turn, other jobs run between their turns.
            leave_features: called when the first turn has left the features stage.

        Raises:
            Unavailable: the session that delivered the jobs was lost before the last turn.
        """
        if self.in_one_turn(samples):
            await self._compute(samples, leave_features)
            return
        for part in turns(samples, self.max_batch_size):
            async with self._large:
                if not any(sample.job.held for sample in part):
                    raise Unavailable("the session was lost; the broker delivers the job again")
                await self._compute(part, leave_features, aside=True)

    async def _compute(self, samples: Sequence[Sample], leave_features: LeaveFeatures, *, aside: bool = False) -> None:
        missing = [sample for sample in samples if sample.row is None]
        runs = plan_runs(missing, self.max_batch_size, self._room.limit, aside=aside)
        if not runs:
            leave_features()
        started, unfilled = time.perf_counter(), len(runs)

        def on_filled() -> None:
            nonlocal unfilled
            unfilled -= 1
            if not unfilled:
                leave_features()
                self._metrics.up_preprocessing.observe(1000 * (time.perf_counter() - started))

        await all_of([self._run(run, on_filled) for run in runs])
        if self._cache is not None:
            hits = sum(sample.cache_hit for sample in samples)
            self._metrics.cache_result(hits, len(samples) - hits)

    async def _run(self, run: Run, on_filled: Callable[[], None]) -> None:
        """Compute features, look up the cache, and run the model, once there is enough memory."""
        size = run.bytes
        await self._room.take(size)
        try:
            with tracing.stage("features"):
                run.allocate()
                await self._features.run_each(run.fill, run.iq_counts(), SMALL_IQ, aside=run.aside)
            self._filled_at = time.monotonic()
            on_filled()
            for sound in sound_runs([run]):
                await self._inference.infer(await self._recall_rows(sound))
        finally:
            self._room.give(size)

    async def _recall_rows(self, run: Run) -> Run:
        """Look up rows by tensor digest. Returns a run of the samples that were not found.

        Skipped for quick runs, which take less time than the lookup.
        """
        keys = [sample.row_key for sample in run.samples if sample.row_key is not None]
        if self._cache is None or not keys or run.quick:
            return run
        rows = await self._cache.rows(keys)
        for sample in run.samples:
            if sample.row_key is not None:
                found = rows.get(sample.row_key)
                self._metrics.cache.labels("row", "hit" if found else "miss").inc()
                sample.row, sample.cache_hit = found, found is not None
        rest = [row for row, sample in enumerate(run.samples) if sample.row is None]
        return run if len(rest) == len(run.samples) else run.part(rest)

    async def remember(self, samples: Sequence[Sample]) -> None:
        """Cache the computed rows."""
        if self._cache is None:
            return
        fronts, rows = {}, {}
        for sample in samples:
            if sample.front_key and sample.row_key and sample.row is not None and sample.error is None:
                assert sample.seats is not None
                seats = sample.seats
                fronts[sample.front_key] = FrontEntry(sample.row_key, seats.channels, sample.clipped, seats.silent)
                if not sample.cache_hit:
                    rows[sample.row_key] = sample.row
        await self._cache.store(fronts, rows)

    def close(self) -> None:
        """Stop the threads."""
        self._features.close()
        self._inference.close()


def _reuse(sample: Sample, entry: FrontEntry, row: Row) -> None:
    job = sample.job
    assert job.version is not None
    assert job.recording is not None
    recording = job.recording
    seating = job.version.model.plan.seating
    seats = seating.reseat(recording.receivers, recording.channels, entry.channels, entry.silent)
    sample.seats = seats
    sample.clipped, sample.row, sample.cache_hit, sample.row_key = entry.clipped, row, True, entry.row_key


def _reading_size(job: Job) -> int:
    """Bytes to read. JSON and compressed bodies never count as small, because they take far longer per byte."""
    unknown = job.content_type == JSON_CONTENT_TYPE or job.compressed
    return SMALL_BYTES + 1 if unknown else len(job.dataset)
