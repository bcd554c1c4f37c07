"""Execute planned runs: compute their features, and run the ONNX model on them."""

import time
from collections.abc import Sequence
from functools import partial

from heimdall.errors.jobs import InferenceFailed
from heimdall.inference.runner import assign_or_bisect, call_model
from heimdall.inference.runs import Item, Run
from worker.batch.caching import BatchCache
from worker.batch.scheduling.cost_model import RunCost
from worker.batch.threads import SMALL_IQ, SMALL_RUN_S, Runner, all_of
from worker.rollout.versions import ModelVersion
from worker.telemetry import tracing
from worker.telemetry.metrics import Metrics


class Executor:
    """The threads of one priority. Each step has its own, so that consecutive micro-batches overlap.

    Attributes:
        features: parses jobs, and computes their features.
        session: runs the model.
        geometry: reads the fixes, and encodes the results.
        progress_at: monotonic time at which features or inference last finished.
    """

    def __init__(self, metrics: Metrics, features: Runner, session: Runner, geometry: Runner) -> None:
        self._metrics = metrics
        self.features, self.session, self.geometry = features, session, geometry
        self.progress_at = time.monotonic()

    async def fill(
        self, version: ModelVersion, planned: Sequence[Sequence[Item]], cache: BatchCache | None
    ) -> list[Run]:
        """Return the planned runs with their features. An item that has none gets its error, and is left out."""

        def fill_rows(run: Run, rows: range) -> None:
            run.fill(rows)
            if cache is not None:
                cache.hash_features(version, run, rows)

        started, runs = time.perf_counter(), []
        for items in planned:
            with tracing.stage("features"):
                run, sizes = Run.allocate(version.model, items), [item.iq_count for item in items]
                # Times of arrival are measured fastest for many items at once, which is too long for the event loop.
                together = sum(sizes) > SMALL_IQ and run.model.contract.needs_arrivals
                await self.features.run_each(partial(fill_rows, run), sizes, 0 if together else SMALL_IQ)
            self.progress_at = time.monotonic()
            if run.decoded:
                runs.append(run.unfinished())
        self._metrics.up_preprocessing.observe(1000 * (time.perf_counter() - started))
        return runs

    async def infer(
        self, version: ModelVersion, runs: Sequence[Run], cache: BatchCache | None, runner: Runner | None = None
    ) -> list[RunCost]:
        """Give each item of the runs its output or error. Return the cost of each successful call of the model.

        Args:
            runner: the version's own thread, if it does not run on `session`.
        """
        costs = await all_of([self._infer(version, run, cache, runner or self.session) for run in runs])
        return [cost for of_run in costs for cost in of_run]

    async def _infer(self, version: ModelVersion, run: Run, cache: BatchCache | None, runner: Runner) -> list[RunCost]:
        """Call the model on a run, and then on the halves of whatever fails."""
        is_quick = version.model.session.full_batch_s <= SMALL_RUN_S
        if cache is not None and not is_quick:  # A quick run takes less time than the lookup.
            await cache.recall_by_features(run)
            run = run.unfinished()
        started, costs = time.perf_counter(), []
        pending = [run] if run.items else []
        while pending:
            part = pending.pop()
            try:
                with tracing.stage("inference"):
                    outputs, seconds = await runner.run(partial(call_model, part), small=is_quick)
            except InferenceFailed as error:  # The runner has timed out, so halves would only wait again.
                for item in part.items:
                    item.output = error
                continue
            self._metrics.run_size.observe(len(part.items))
            self._metrics.runs.labels(version.label).inc()
            if halves := assign_or_bisect(part, outputs):
                self._metrics.splits.inc()
                pending += reversed(halves)
            elif not isinstance(outputs, InferenceFailed):
                self.progress_at = time.monotonic()
                self._metrics.up_onnx.observe(1000 * seconds)
                costs.append(_cost(part, seconds))
        run.add_inference_time(time.perf_counter() - started)
        return costs


def _cost(run: Run, inference_s: float) -> RunCost:
    jobs = run.job_times()
    features_s = sum([times.decode + times.features for times in jobs])
    return RunCost(len(jobs), features_s + inference_s, features_s / len(jobs))
