"""How long a micro-batch waits for the canary before production takes its jobs over."""

from collections.abc import Callable
from typing import Final

from heimdall.job_errors import InferenceFailed
from worker.batch.threads import TimeLimitedStage
from worker.rollout.plan import Rollout
from worker.rollout.versions import ModelVersion

_PRODUCTION_BATCHES: Final = 16
"""The canary has at least the time of so many full batches on production: four in flight, each four times as slow."""
_CLEARLY_FASTER: Final = 0.25
"""If production needs a larger share of the limit, the cause may be a long recording or a busy machine."""


class CanaryTimedOut(InferenceFailed):
    """The canary has not answered in time."""

    def __init__(self, limit_s: float) -> None:
        super().__init__(f"it gave no answer within {limit_s:.3g} s (HEIMDALL_CANARY_TIMEOUT_S)")
        self._limit_s = limit_s

    def blames_canary(self, production_s: float) -> bool:
        """Whether the canary is at fault, given the time that production took for the same job."""
        return production_s <= _CLEARLY_FASTER * self._limit_s


class CanaryRunner:
    """Runs the canary for one micro-batch, in a thread that production never waits for."""

    def __init__(self, stage: TimeLimitedStage, rollout: Rollout[ModelVersion], timeout_s: float) -> None:
        self.version = rollout.canary
        self._stage = stage
        self._limit_s = max(timeout_s, _PRODUCTION_BATCHES * rollout.primary.model.session.full_batch_s)
        self._has_timed_out = False

    async def run(self, work: Callable[[], None]) -> None:
        """Do an ONNX run. Raises CanaryTimedOut if it takes too long, or if an earlier one of the batch did."""
        if not self._has_timed_out:
            try:
                return await self._stage.run(work, self._limit_s)
            except TimeoutError:
                self._has_timed_out = True
        raise CanaryTimedOut(self._limit_s)
