"""Run the model: runs that wait for it are combined, and a failed run is split until the sample at fault is found."""

import time
from functools import partial

from heimdall.job_errors import InferenceFailed
from worker.batch.compute.plan import Run
from worker.batch.compute.threads import Stage
from worker.telemetry import tracing
from worker.telemetry.metrics import Metrics


class Inference:
    """Makes one ONNX run at a time.

    While a slow model runs, jobs that arrive one by one form several small micro-batches. Their runs are combined when
    the session is free, so that the last of them does not wait for each of the others.

    Args:
        metrics: counts runs.
    """

    def __init__(self, metrics: Metrics) -> None:
        self._metrics = metrics
        self._stage = Stage("session")
        self._waiting: dict[Run, bool] = {}
        """Runs that may be combined, oldest first. Event loop and thread share it, and use atomic operations only."""
        self.progress_at = time.monotonic()
        """When a run last succeeded, monotonic seconds."""

    async def infer(self, run: Run) -> None:
        """Set the row of raw output, or the error, of each sample of a run with filled tensors."""
        if not run.samples:
            return
        started = time.perf_counter()
        if not run.aside:
            self._waiting[run] = True
        try:
            await self._isolating(run)
        finally:
            self._waiting.pop(run, None)
        took = time.perf_counter() - started
        for job in {sample.job for sample in run.samples}:
            job.timings.inference += took

    def close(self) -> None:
        """Stop the thread."""
        self._stage.close()

    async def _isolating(self, run: Run) -> None:
        """Run the model once. If the run fails, retry each half."""
        try:
            with tracing.stage("inference"):
                await self._stage.run(partial(self._take_turn, run), small=run.quick, aside=run.aside)
        except RuntimeError as error:
            if len(run.samples) == 1:
                run.samples[0].error = InferenceFailed(str(error))
                return
            self._metrics.splits.inc()
            middle = len(run.samples) // 2
            await self._isolating(run.part(range(middle)))
            await self._isolating(run.part(range(middle, len(run.samples))))

    def _take_turn(self, run: Run) -> None:
        """Compute a run, unless an earlier one took it along. If a combined run fails, each member runs on its own."""
        if self._waiting.pop(run, False) and (others := self._take_along(run)):
            try:
                self._compute(run.combined(others))
            except RuntimeError:
                self._metrics.splits.inc()
        if not run.computed:
            self._compute(run)

    def _take_along(self, run: Run) -> list[Run]:
        """Remove and return the waiting runs that fit into one with this run."""
        others, size = [], len(run.samples)
        for other in self._waiting.copy():
            together = size + len(other.samples)
            fits = other.kind == run.kind and together <= min(run.capacity, other.capacity)
            if fits and self._waiting.pop(other, False):
                others.append(other)
                size = together
        return others

    def _compute(self, run: Run) -> None:
        self._metrics.run_size.observe(len(run.samples))
        self._metrics.runs.labels(run.version.label).inc()
        started = time.perf_counter()
        run.compute()
        self.progress_at = time.monotonic()
        self._metrics.up_onnx.observe(1000 * (time.perf_counter() - started))
