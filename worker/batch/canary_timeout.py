"""How long a micro-batch waits for the canary before production takes its jobs over."""

from collections.abc import Callable
from typing import Final

from heimdall.job_errors import InferenceFailed, JobError
from worker.batch.threads import TimeLimitedStage
from worker.rollout.plan import Rollout
from worker.rollout.versions import ModelVersion

_PRODUCTION_BATCHES: Final = 16
"""The canary has at least the time of so many full batches on production: four in flight, each four times as slow."""
_CLEARLY_FASTER: Final = 0.25
"""If production needs a larger share of the limit, the cause may be a long recording or a busy machine."""


class CanaryRunner:
    """Runs the canary for one micro-batch, in a thread that production never waits for.

    Attributes:
        timeout: the error of all samples for which the canary has taken too long; None while there are none.
    """

    def __init__(self, stage: TimeLimitedStage, rollout: Rollout[ModelVersion], timeout_s: float) -> None:
        self.version = rollout.canary
        self.timeout: InferenceFailed | None = None
        self._stage = stage
        self._limit_s = max(timeout_s, _PRODUCTION_BATCHES * rollout.primary.model.session.full_batch_s)

    async def run(self, work: Callable[[], None]) -> None:
        """Do an ONNX run. Raises `timeout` if it takes too long, or if an earlier one of the batch did."""
        if self.timeout is None:
            try:
                return await self._stage.run(work, self._limit_s)
            except TimeoutError as error:
                self.timeout = self.timeout or InferenceFailed(f"{error} (HEIMDALL_CANARY_TIMEOUT_S)")
        raise self.timeout

    def excuses(self, error: JobError, production_s: float) -> bool:
        """Whether an error is the timeout, on a job for which production has taken long too."""
        return error is self.timeout and production_s > _CLEARLY_FASTER * self._limit_s
