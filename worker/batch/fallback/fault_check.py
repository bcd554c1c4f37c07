"""Decide whether repeated inference failures are caused by the production model or by bad jobs."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing
from functools import partial
from typing import Final

import structlog

from heimdall.errors import ModelRejected
from heimdall.errors.jobs import InferenceFailed
from heimdall.inference.fixes import LocatedItem
from heimdall.inference.model.loading import check_golden
from worker.batch.fallback.recompute import locate_each
from worker.batch.fallback.verdict import MOSTLY
from worker.batch.job import Job
from worker.batch.plan import ComputeLimits
from worker.batch.threads import TimeLimitedStage
from worker.rollout.versions import ModelVersion

log = structlog.get_logger(__name__)

_TIMEOUT_S: Final = 45.0
"""Timeout of the fault check.

Jobs are blocked during the check, so it must end before the liveness probe fails (after a minute by default).
"""


class FaultCheck:
    """Diagnoses a failing production model before it is rolled back.

    The check first reruns the model's golden vectors. If they pass, it tries the failed jobs on the previous version.

    Args:
        load_previous: loads the version that a rollback would restore. Returns None if there is no such version.
    """

    def __init__(self, load_previous: Callable[[], Awaitable[ModelVersion | None]], limits: ComputeLimits) -> None:
        self._load_previous = load_previous
        self._limits = limits

    async def evidence(self, production: ModelVersion, failed: Sequence[Job]) -> str | None:
        """Describe the evidence that the production model caused these failures. Return None if there is none."""
        try:
            async with asyncio.timeout(_TIMEOUT_S):
                is_at_fault, finding = await self._examine(production, failed)
        except TimeoutError:
            is_at_fault, finding = False, f"the check took more than {_TIMEOUT_S:g} s"
        if is_at_fault:
            return finding
        log.warning("model.not_rolled_back", version=production.label, reason=finding)
        return None

    async def _examine(self, production: ModelVersion, failed: Sequence[Job]) -> tuple[bool, str]:
        with closing(TimeLimitedStage("fault-check")) as stage:
            try:
                await stage.run(partial(check_golden, production.model))
            except ModelRejected as error:
                return True, f"the model's golden vectors now fail too: {error.reason}"
            previous = await asyncio.shield(self._load_previous())  # A slow load is then ready for the next check.
            if previous is None:
                return False, "its golden vectors pass, and no previous version can take over"
            answers = await stage.run(partial(locate_each, failed, previous, self._limits))
        located = [
            isinstance(answer, LocatedItem) and "unfamiliar" not in answer.flags
            for job, job_answers in zip(failed, answers, strict=True)
            for result, answer in zip(job.results, job_answers, strict=True)
            if isinstance(result, InferenceFailed)
        ]
        finding = (
            f"the previous version, {previous.label}, locates {sum(located)} of the last {len(located)} failed samples"
        )
        return sum(located) > MOSTLY * len(located), finding
