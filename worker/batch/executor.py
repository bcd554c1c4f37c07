"""Execute planned inference runs: compute the features and run the ONNX model, using the cache where possible.

The cache is used twice. A hit on the raw input's digest skips both feature computation and inference. A hit on the
feature tensors skips only inference, which helps if the model is slower than the lookup.
"""

import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial

from heimdall.errors.jobs import InferenceFailed
from heimdall.inference.features.receiver_rows import ReceiverRows
from heimdall.inference.features.tensors import row_digest
from heimdall.inference.fixes import LocatedItem, RawOutput
from heimdall.inference.run_plan import PlannedRun
from heimdall.inference.runner import ItemOutputs, ModelCall, call_model
from heimdall.inference.runs import Item, Run
from worker.batch.admission import AdmittedJob
from worker.batch.answers import ComputedJob
from worker.batch.scheduling.cost_model import RunCost
from worker.batch.threads import SMALL_IQ, SMALL_RUN_S, Runner, all_of
from worker.rollout.versions import ModelVersion
from worker.store.cache import FrontEntry, OutputCache, row_key
from worker.telemetry import tracing
from worker.telemetry.metrics import Metrics


@dataclass(slots=True)
class BatchOutputs:
    """The raw model outputs collected so far for a micro-batch, from the cache or from inference.

    Attributes:
        by_item: the raw output or the error of each item.
        row_keys: the cache key of the output, for each item that uses the cache.
    """

    by_item: ItemOutputs = field(default_factory=dict)
    row_keys: dict[Item, bytes] = field(default_factory=dict)


@dataclass(eq=False, slots=True)
class FilledRun:
    """An inference run whose input features have been computed.

    Attributes:
        merged: its share of another run's model call, once that has computed it.
    """

    version: ModelVersion
    planned: PlannedRun
    run: Run
    merged: ModelCall | None = None

    @property
    def quick(self) -> bool:
        """Whether the model is fast enough to run on the event loop."""
        return self.run.model.session.full_batch_s <= SMALL_RUN_S

    def with_run(self, run: Run) -> FilledRun:
        """Return a copy that holds only `run`, which is a part of this one."""
        return FilledRun(self.version, self.planned, run)


class Executor:
    """Computes features and runs the model, each in its own thread, for several micro-batches concurrently.

    While a slow model runs, jobs that arrive one by one form several small micro-batches. Their runs are merged when
    the ONNX session becomes free, so that they do not have to queue behind each other.

    Args:
        cache: cache of raw outputs, or None.
        metrics: counts runs and cache hits.
        features: submits work to the feature thread.
        session: submits work to the inference thread.
    """

    def __init__(self, cache: OutputCache | None, metrics: Metrics, features: Runner, session: Runner) -> None:
        self._cache = cache
        self._metrics = metrics
        self._features = features
        self._session = session
        self._waiting: dict[FilledRun, bool] = {}
        """Runs that are waiting for inference and may be merged, oldest first.

        The event loop and the inference thread share this dict, so they must use only atomic operations on it.
        """
        self.progress_at = time.monotonic()
        """Monotonic time at which feature computation or inference last finished."""

    async def recall(self, jobs: Sequence[AdmittedJob], outputs: BatchOutputs) -> None:
        """Look up cached model outputs by the digest of each job's raw input, and add the hits to `outputs`."""
        keys = [key for job in jobs for key in job.front_keys]
        if self._cache is None or not keys:
            return
        fronts = await self._cache.fronts(keys)
        rows = await self._cache.rows([entry.row_key for entry in fronts.values()])
        for job in jobs:
            for item, key in zip(job.items, job.front_keys, strict=False):
                entry = fronts.get(key)
                row = rows.get(entry.row_key) if entry else None
                self._metrics.cache.labels("front", "hit" if row else "miss").inc()
                if entry is not None and row is not None:
                    assigned = ReceiverRows.from_json(entry.assignment)
                    outputs.by_item[item] = RawOutput(assigned, row, entry.clipped, cache_hit=True)
                    outputs.row_keys[item] = entry.row_key

    async def fill(self, version: ModelVersion, runs: Sequence[PlannedRun], outputs: BatchOutputs) -> list[FilledRun]:
        """Compute the model's input features for the planned inference runs.

        A batch item whose features cannot be computed is left out of the returned runs, and its error is recorded in
        `outputs`.
        """
        started = time.perf_counter()
        filled = []
        for planned in runs:
            with tracing.stage("features"):
                run = Run.allocate(planned.model, planned.items)
                sizes = [item.iq_count for item in run.items]
                # Times of arrival are measured fastest for many items at once, which is too long for the event loop.
                together = sum(sizes) > SMALL_IQ and run.model.contract.needs_arrivals
                fill = partial(self._fill, version, run, outputs)
                await self._features.run_each(fill, sizes, 0 if together else SMALL_IQ)
            self.progress_at = time.monotonic()
            outputs.by_item.update(run.errors)
            if run.decoded:
                filled.append(FilledRun(version, planned, run.without_errors()))
        self._metrics.up_preprocessing.observe(1000 * (time.perf_counter() - started))
        return filled

    async def infer(
        self, runs: Sequence[FilledRun], outputs: BatchOutputs, runner: Runner | None = None
    ) -> list[RunCost]:
        """Run inference, and record each batch item's raw model output or error in `outputs`.

        Args:
            runner: the version's own thread, if it does not run on the inference thread.

        Returns:
            The cost of each successful model call. Of merged runs, only the first has one, which is that of all.
        """
        costs = await all_of([self._infer(filled, outputs, runner or self._session) for filled in runs])
        return [cost for of_run in costs for cost in of_run]

    async def remember(self, jobs: Sequence[ComputedJob], outputs: BatchOutputs) -> None:
        """Cache the raw model outputs of the batch items that produced a position fix."""
        if self._cache is None:
            return
        fronts, rows = {}, {}
        for computed in jobs:
            for item, key, result in zip(computed.job.items, computed.job.front_keys, computed.results, strict=False):
                if isinstance(result, LocatedItem):
                    output, output_key = result.output, outputs.row_keys[item]
                    fronts[key] = FrontEntry(output_key, output.clipped, output.rows.to_json())
                    if not output.cache_hit:
                        rows[output_key] = dict(output.row)
        await self._cache.store(fronts, rows)

    def count_hits(self, jobs: Sequence[AdmittedJob], outputs: BatchOutputs) -> None:
        """Record the cache hits and misses of these jobs in the metrics."""
        if self._cache is not None:
            item_outputs = [outputs.by_item[item] for job in jobs for item in job.items]
            hits = sum(isinstance(output, RawOutput) and output.cache_hit for output in item_outputs)
            self._metrics.cache_result(hits, len(item_outputs) - hits)

    def _fill(self, version: ModelVersion, run: Run, outputs: BatchOutputs, rows: range) -> None:
        run.fill(rows)
        if self._cache is None:
            return
        for row in rows:
            item = run.items[row]
            if item.job.cache_enabled and item in run.decoded:
                digest = row_digest(run.tensors, row, run.decoded[item][0])
                outputs.row_keys[item] = row_key(version.cache_scope, digest)

    async def _infer(self, filled: FilledRun, outputs: BatchOutputs, runner: Runner) -> list[RunCost]:
        if self._cache is not None and not filled.quick:  # A quick run takes less time than the lookup.
            filled = await self._recall_rows(self._cache, filled, outputs)
        if not filled.run.items:
            return []
        started = time.perf_counter()
        self._waiting[filled] = True
        try:
            costs = await self._call_until_done(filled, outputs, runner)
        finally:
            self._waiting.pop(filled, None)
        filled.run.add_inference_time(time.perf_counter() - started)
        return costs

    async def _recall_rows(self, cache: OutputCache, filled: FilledRun, outputs: BatchOutputs) -> FilledRun:
        """Look up model outputs in the cache by feature digest. Return an inference run for the cache misses."""
        run = filled.run
        keys = {item: outputs.row_keys[item] for item in run.items if item in outputs.row_keys}
        rows = await cache.rows(list(keys.values()))
        for item, key in keys.items():
            self._metrics.cache.labels("row", "hit" if key in rows else "miss").inc()
            if key in rows:
                assigned, clipped = run.decoded[item]
                outputs.by_item[item] = RawOutput(assigned, rows[key], clipped, cache_hit=True)
        return filled.with_run(run.part(row for row, item in enumerate(run.items) if item not in outputs.by_item))

    async def _call_until_done(self, filled: FilledRun, outputs: BatchOutputs, runner: Runner) -> list[RunCost]:
        """Call the model on a run, and then on the halves of whatever fails."""
        pending, costs = [filled], []
        while pending:
            part = pending.pop()
            try:
                with tracing.stage("inference"):
                    call, cost = await runner.run(partial(self._call_merged, part), small=part.quick)
            except InferenceFailed as error:  # The runner has timed out, so halves would only wait again.
                outputs.by_item.update(dict.fromkeys(part.run.items, error))
                continue
            outputs.by_item.update(call.outputs)
            pending += map(filled.with_run, reversed(call.halves))
            if cost is not None:
                costs.append(cost)
        return costs

    def _call_merged(self, filled: FilledRun) -> tuple[ModelCall, RunCost | None]:
        """Call the model on a run, together with other waiting runs where possible.

        Nothing is done if this run was already merged into an earlier one. If a merged run fails, its parts are retried
        separately.
        """
        was_waiting = self._waiting.pop(filled, False)
        others = self._pop_mergeable(filled) if was_waiting else []
        cost = None
        if others:
            members = [filled, *others]
            call, cost = self._call(filled.with_run(Run.combined([member.run for member in members])))
            if not call.has_failed:
                for member in members:
                    member.merged = ModelCall({item: call.outputs[item] for item in member.run.items}, call.seconds)
        return (filled.merged, cost) if filled.merged else self._call(filled)

    def _pop_mergeable(self, filled: FilledRun) -> list[FilledRun]:
        """Dequeue and return the waiting inference runs that can share one model call with the run `filled`."""
        planned = filled.planned
        size = len(filled.run.items)
        others = []
        for other in self._waiting.copy():
            merged_size = size + len(other.run.items)
            compatible = other.version is filled.version and other.planned.shape == planned.shape
            if not compatible or merged_size > min(planned.capacity, other.planned.capacity):
                continue
            if self._waiting.pop(other, False):  # Another thread may have removed it since the copy.
                others.append(other)
                size = merged_size
        return others

    def _call(self, filled: FilledRun) -> tuple[ModelCall, RunCost | None]:
        """Call the model once, and count that in the metrics. A failed call has no cost."""
        self._metrics.run_size.observe(len(filled.run.items))
        self._metrics.runs.labels(filled.version.label).inc()
        call = call_model(filled.run)
        if call.halves:
            self._metrics.splits.inc()
        if call.has_failed:
            return call, None
        self.progress_at = time.monotonic()
        self._metrics.up_onnx.observe(1000 * call.seconds)
        return call, _cost(filled, call.seconds)


def _cost(filled: FilledRun, inference_s: float) -> RunCost:
    jobs = filled.run.job_times()
    features_s = sum([times.decode + times.features for times in jobs])
    warm_up_each_s = filled.run.model.session.full_batch_s / filled.planned.capacity
    return RunCost(len(jobs), features_s + inference_s, features_s / len(jobs) + warm_up_each_s)
