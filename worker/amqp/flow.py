"""Flow control that pauses and resumes the consumption of jobs.

After a pause, the worker finishes the jobs that it holds before it consumes again. Otherwise the broker would send the
new consumer a full prefetch of jobs on top of those still in progress.
"""

import asyncio


class Flow:
    """A gate that pauses consumption while at least one reason to stop is set.

    Jobs that were already delivered continue to be processed.
    """

    def __init__(self, *reasons: str) -> None:
        self._reasons: set[str] = set(reasons)
        self._wakers: set[asyncio.Event] = set()

    @property
    def reasons(self) -> tuple[str, ...]:
        """The reasons why consumption is paused. Empty if it is not paused."""
        return tuple(sorted(self._reasons))

    @property
    def open(self) -> bool:
        """Whether the worker may consume jobs."""
        return not self._reasons

    def stop(self, reason: str) -> None:
        """Pause consumption until `reason` is cleared."""
        self._reasons.add(reason)
        self._wake()

    def clear(self, reason: str) -> None:
        """Remove a reason for pausing. Consumption resumes when no reason is left."""
        self._reasons.discard(reason)
        self._wake()

    async def wait(self, *, open_: bool) -> None:
        """Wait until consumption is allowed (`open_=True`) or paused (`open_=False`)."""
        while self.open != open_:
            waker = asyncio.Event()
            self._wakers.add(waker)
            try:
                await waker.wait()
            finally:
                self._wakers.discard(waker)

    def _wake(self) -> None:
        for waker in self._wakers:
            waker.set()
