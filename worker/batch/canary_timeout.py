"""Enforce a timeout on the canary model's inference. Jobs that time out are retried on the production model."""

from collections.abc import Callable
from typing import Final

from heimdall.job_errors import InferenceFailed, JobError
from worker.batch.threads import TimeLimitedStage
from worker.rollout.plan import Rollout
from worker.rollout.versions import ModelVersion

_PRODUCTION_BATCHES: Final = 16
"""Minimum canary timeout, as a multiple of the time that the production model needs for a full batch.

Up to four batches may queue for the canary, and the canary may be four times as slow, which gives a factor of 16.
"""
_CLEARLY_FASTER: Final = 0.25
"""Fraction of the canary model's timeout within which the production model must finish a retried job.

A job that times out on the canary is retried on the production model. The timeout counts against the canary only if the
retry is this fast. If both models are slow, the cause may be a long recording or a busy machine.
"""


class CanaryRunner:
    """Runs the canary model for one micro-batch, in a separate thread so that it cannot block other inference.

    Attributes:
        timeout: the error shared by all samples on which the canary timed out, or None if it has not timed out.
    """

    def __init__(self, stage: TimeLimitedStage, rollout: Rollout[ModelVersion], timeout_s: float) -> None:
        self.version = rollout.canary
        self.timeout: InferenceFailed | None = None
        self._stage = stage
        self._limit_s = max(timeout_s, _PRODUCTION_BATCHES * rollout.primary.model.session.full_batch_s)

    async def run(self, work: Callable[[], None]) -> None:
        """Run one inference call on the canary's thread.

        Raises:
            InferenceFailed: this call timed out, or an earlier call of the same batch did.
        """
        if self.timeout is None:
            try:
                return await self._stage.run(work, self._limit_s)
            except TimeoutError as error:
                self.timeout = self.timeout or InferenceFailed(f"{error} (HEIMDALL_CANARY_TIMEOUT_S)")
        raise self.timeout

    def excuses(self, error: JobError, production_s: float) -> bool:
        """Return whether `error` is a timeout that should not count against the canary model.

        A timeout is excused if the production model, which needed `production_s` seconds, was also slow.
        """
        return error is self.timeout and production_s > _CLEARLY_FASTER * self._limit_s
