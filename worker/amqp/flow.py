"""Whether jobs are consumed, with the reasons if they are not."""

import asyncio


class Flow:
    """Open while there is no reason to stop. It only controls consumption; jobs already held continue."""

    def __init__(self, *reasons: str) -> None:
        self._reasons: set[str] = set(reasons)
        self._wakers: set[asyncio.Event] = set()

    @property
    def reasons(self) -> tuple[str, ...]:
        """Why no jobs are consumed; empty if they are."""
        return tuple(sorted(self._reasons))

    @property
    def open(self) -> bool:
        """Whether jobs are consumed."""
        return not self._reasons

    def stop(self, reason: str) -> None:
        """Stop consuming for this reason."""
        self._reasons.add(reason)
        self._wake()

    def clear(self, reason: str) -> None:
        """Remove a reason to stop."""
        self._reasons.discard(reason)
        self._wake()

    async def wait(self, *, open_: bool) -> None:
        """Wait until the flow is open, or until it is closed."""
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
