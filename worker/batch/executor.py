"""Carry out planned runs: cache, features, cache, ONNX run.

The cache is used twice. A lookup by input digest saves both features and inference. A lookup by the computed tensors
saves inference, if the model is slower than the lookup.
"""

import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial

from heimdall.job_errors import InferenceFailed
from heimdall.locating.fixes import LocatedSample, RawOutput
from heimdall.locating.runs import Run, Sample
from heimdall.model.features import row_digest
from worker.batch.admission import AdmittedJob
from worker.batch.answers import ComputedJob
from worker.batch.canary_timeout import CanaryRunner
from worker.batch.plan import PlannedRun
from worker.batch.threads import SMALL_IQ, SMALL_RUN_S, Lane, all_of
from worker.store.cache import FrontEntry, OutputCache, row_key
from worker.telemetry import tracing
from worker.telemetry.metrics import Metrics


@dataclass(slots=True)
class BatchOutputs:
    """What the cache and the runs have given for the samples of a micro-batch so far.

    Attributes:
        samples: each one's raw output, or why it has none.
        row_keys: cache keys of the outputs of samples that use the cache.
    """

    samples: dict[Sample, RawOutput | Exception] = field(default_factory=dict)
    row_keys: dict[Sample, bytes] = field(default_factory=dict)


@dataclass(eq=False, slots=True)
class FilledRun:
    """A run whose features are computed. `outputs` is empty until the model has run."""

    planned: PlannedRun
    run: Run
    outputs: Sequence[RawOutput] = ()

    @property
    def quick(self) -> bool:
        """Whether the model is fast enough to run on the event loop."""
        return self.run.model.session.full_batch_s <= SMALL_RUN_S

    def part(self, rows: Iterable[int]) -> "FilledRun":
        """A run of some of the samples."""
        return FilledRun(self.planned, self.run.part(rows))


class Executor:
    """Computes features and runs the model. Several batches may be in progress: one in each thread, the others waiting.

    While a slow model runs, jobs that arrive one by one form several small micro-batches. Their runs are combined when
    the ONNX session is free, so that the last of them does not wait for each of the others.

    Args:
        cache: cache of raw outputs, or None.
        metrics: counts runs and cache hits.
        features: leads to the thread that computes features.
        session: leads to the thread that runs models.
    """

    def __init__(self, cache: OutputCache | None, metrics: Metrics, features: Lane, session: Lane) -> None:
        self._cache = cache
        self._metrics = metrics
        self._features = features
        self._session = session
        self._waiting: dict[FilledRun, bool] = {}
        """Runs that may be combined, oldest first. Event loop and thread share it, and use atomic operations only."""
        self.progress_at = time.monotonic()
        """When features or a run were last completed, monotonic seconds."""

    async def recall(self, jobs: Sequence[AdmittedJob], outputs: BatchOutputs) -> None:
        """Look up the outputs of jobs by their input."""
        keys = [key for job in jobs for key in job.front_keys]
        if self._cache is None or not keys:
            return
        fronts = await self._cache.fronts(keys)
        rows = await self._cache.rows([entry.row_key for entry in fronts.values()])
        for job in jobs:
            recording, assigner = job.spec.recording, job.version.model.plan.assigner
            for sample, key in zip(job.samples, job.front_keys, strict=False):
                entry = fronts.get(key)
                row = rows.get(entry.row_key) if entry else None
                self._metrics.cache.labels("front", "hit" if row else "miss").inc()
                if entry is not None and row is not None:
                    assigned = assigner.restore(recording.receivers, recording.channels, entry.channels, entry.silent)
                    outputs.samples[sample] = RawOutput(assigned, row, entry.clipped, cache_hit=True)
                    outputs.row_keys[sample] = entry.row_key

    async def fill(self, runs: Sequence[PlannedRun], outputs: BatchOutputs) -> list[FilledRun]:
        """Compute features. Samples for which this fails get their error, and are left out of the result."""
        started, filled = time.perf_counter(), []
        for planned in runs:
            with tracing.stage("features"):
                run = Run.allocate(planned.version.model, planned.samples)
                sizes = [sample.iq_count for sample in run.samples]
                # Times of arrival are measured fastest for many samples at once, which is too long for the event loop.
                together = sum(sizes) > SMALL_IQ and run.model.contract.needs_arrivals
                fill = partial(self._fill, planned, run, outputs)
                await self._features.run_each(fill, sizes, 0 if together else SMALL_IQ)
            self.progress_at = time.monotonic()
            outputs.samples.update(run.errors)
            if run.decoded:
                filled.append(FilledRun(planned, run.without_errors()))
        self._metrics.up_preprocessing.observe(1000 * (time.perf_counter() - started))
        return filled

    async def infer(self, runs: Sequence[FilledRun], outputs: BatchOutputs, canary: CanaryRunner | None = None) -> None:
        """Give each sample of the runs its raw output, or its error. `canary` does the runs of its version."""
        await all_of([self._infer(filled, outputs, canary) for filled in runs])

    async def remember(self, jobs: Sequence[ComputedJob], outputs: BatchOutputs) -> None:
        """Cache the outputs that gave a fix."""
        if self._cache is None:
            return
        fronts, rows = {}, {}
        for one in jobs:
            for sample, key, result in zip(one.job.samples, one.job.front_keys, one.results, strict=False):
                if isinstance(result, LocatedSample):
                    output, kept_as = result.output, outputs.row_keys[sample]
                    fronts[key] = FrontEntry(kept_as, output.rows.channels, output.clipped, output.rows.silent)
                    if not output.cache_hit:
                        rows[kept_as] = dict(output.row)
        await self._cache.store(fronts, rows)

    def count_hits(self, jobs: Sequence[AdmittedJob], outputs: BatchOutputs) -> None:
        """Count which samples of computed jobs came from the cache."""
        if self._cache is not None:
            found = [outputs.samples[sample] for job in jobs for sample in job.samples]
            hits = sum(isinstance(output, RawOutput) and output.cache_hit for output in found)
            self._metrics.cache_result(hits, len(found) - hits)

    def _fill(self, planned: PlannedRun, run: Run, outputs: BatchOutputs, rows: range) -> None:
        run.fill(rows)
        if self._cache is None:
            return
        for row in rows:
            sample = run.samples[row]
            if sample.job.cache_enabled and sample in run.decoded:
                digest = row_digest(run.tensors, row, run.decoded[sample][0])
                outputs.row_keys[sample] = row_key(planned.version.cache_scope, digest)

    async def _infer(self, filled: FilledRun, outputs: BatchOutputs, canary: CanaryRunner | None) -> None:
        if self._cache is not None and not filled.quick:  # A quick run takes less time than the lookup.
            filled = await self._recall_rows(self._cache, filled, outputs)
        if not filled.run.samples:
            return
        started = time.perf_counter()
        self._waiting[filled] = True
        try:
            await self._isolating(filled, outputs, canary)
        finally:
            self._waiting.pop(filled, None)
        took = time.perf_counter() - started
        for times in {sample.times for sample in filled.run.samples}:
            times.inference += took

    async def _recall_rows(self, cache: OutputCache, filled: FilledRun, outputs: BatchOutputs) -> FilledRun:
        """Look up outputs by their tensors. Returns a run of the samples that were not found."""
        run = filled.run
        keys = {sample: outputs.row_keys[sample] for sample in run.samples if sample in outputs.row_keys}
        rows = await cache.rows(list(keys.values()))
        for sample, key in keys.items():
            self._metrics.cache.labels("row", "hit" if key in rows else "miss").inc()
            if key in rows:
                assigned, clipped = run.decoded[sample]
                outputs.samples[sample] = RawOutput(assigned, rows[key], clipped, cache_hit=True)
        return filled.part(row for row, sample in enumerate(run.samples) if sample not in outputs.samples)

    async def _isolating(self, filled: FilledRun, outputs: BatchOutputs, canary: CanaryRunner | None) -> None:
        """Run the model once. If the run fails, retry each half, until the sample at fault is found."""
        samples = filled.run.samples
        try:
            with tracing.stage("inference"):
                if canary is not None and canary.version is filled.planned.version:
                    await canary.run(partial(self._take_turn, filled))
                else:
                    await self._session.run(partial(self._take_turn, filled), small=filled.quick)
        except InferenceFailed as error:  # The canary has timed out, so halves would only wait again.
            outputs.samples.update(dict.fromkeys(samples, error))
        except RuntimeError as error:
            if len(samples) == 1:
                outputs.samples[samples[0]] = InferenceFailed(str(error))
                return
            self._metrics.splits.inc()
            middle = len(samples) // 2
            await self._isolating(filled.part(range(middle)), outputs, canary)
            await self._isolating(filled.part(range(middle, len(samples))), outputs, canary)
        else:
            outputs.samples.update(zip(samples, filled.outputs, strict=True))

    def _take_turn(self, filled: FilledRun) -> None:
        """Compute a run, unless an earlier one took it along. If a combined run fails, each member runs on its own."""
        if self._waiting.pop(filled, False) and (others := self._take_along(filled)):
            try:
                self._compute([filled, *others])
            except RuntimeError:
                self._metrics.splits.inc()
        if not filled.outputs:
            self._compute([filled])

    def _take_along(self, filled: FilledRun) -> list[FilledRun]:
        """Remove and return the waiting runs that fit into one with this run."""
        planned, others, size = filled.planned, [], len(filled.run.samples)
        for other in self._waiting.copy():
            together = size + len(other.run.samples)
            alike = other.planned.version is planned.version and other.planned.shape == planned.shape
            if alike and together <= min(planned.capacity, other.planned.capacity) and self._waiting.pop(other, False):
                others.append(other)
                size = together
        return others

    def _compute(self, members: Sequence[FilledRun]) -> None:
        run = members[0].run if len(members) == 1 else Run.combined([member.run for member in members])
        self._metrics.run_size.observe(len(run.samples))
        self._metrics.runs.labels(members[0].planned.version.label).inc()
        started = time.perf_counter()
        outputs = run.compute()
        self.progress_at = time.monotonic()
        self._metrics.up_onnx.observe(1000 * (time.perf_counter() - started))
        for member in members:
            count = len(member.run.samples)
            member.outputs, outputs = outputs[:count], outputs[count:]
