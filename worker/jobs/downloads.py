"""Download the files of one job: all at once, with one request each, and within one time limit.

If a file does not match its claim, the error reveals nothing about its content, because the publisher may have guessed
another publisher's URL.
"""

import asyncio
import hashlib
import time
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Final

from heimdall.errors.jobs import ClaimMismatch, ClaimMissing, ClaimUnavailable
from heimdall.infra.s3.client import Opened
from heimdall.wire.claim import Claim
from worker.jobs.claim_stores import Store

_ON_LOOP_BYTES: Final = 1024 * 1024
"""Up to this size, hashing or copying takes under a millisecond, which is not worth a change of thread."""


async def computed[Value](work: Callable[[], Value], size: int) -> Value:
    """Do work whose duration grows with `size` bytes, in a thread if it would hold up the event loop."""
    return work() if size <= _ON_LOOP_BYTES else await asyncio.to_thread(work)


class Download:
    """One claimed file.

    Attributes:
        size: its size in bytes as claimed, or else as the store has stated. None until either is known.
        content: its verified bytes, or why it is missing. None until either is known.
    """

    def __init__(self, claim: Claim, store: Store) -> None:
        self.claim = claim
        self.size = claim.size
        self.content: memoryview | ClaimMissing | None = None
        self.store = store
        self._opened: Opened | None = None

    async def open(self) -> None:
        """Request the file and learn its size. The content waits in the connection until `read` is called."""
        try:
            opened = await self.store.open(self.claim.url)
        except ClaimMissing as error:
            if error.is_store_missing:
                raise
            self.content = error.detach_traceback()
            return
        self._opened = opened
        if self.size not in (None, opened.size):
            raise self._mismatch()
        self.size = opened.size

    async def read(self) -> None:
        """Read and verify the file, after requesting it if it is not open."""
        if self._opened is None:
            await self.open()
        if self._opened is None:
            return
        content = await self._opened.read()
        if len(content) != self.size or not await self._has_claimed_digest(content):
            raise self._mismatch()
        self.content = content

    def hang_up(self) -> None:
        """End the request, if its content has not been read."""
        if self._opened is not None:
            self._opened.close()
            self._opened = None

    async def _has_claimed_digest(self, content: memoryview) -> bool:
        claimed = self.claim.sha256
        return claimed is None or claimed == await computed(lambda: hashlib.sha256(content).hexdigest(), len(content))

    def _mismatch(self) -> ClaimMismatch:
        """A wrong size and a wrong digest give the same message, so that neither can be discovered by guessing."""
        claim = self.claim
        if claim.sha256 is None:
            return ClaimMismatch(f"{claim.url} changed while it was fetched")
        return ClaimMismatch(
            f"{claim.url} does not match its claim of {claim.size} bytes with the SHA-256 {claim.sha256}"
        )


class Downloads:
    """The files of one job. The first failure ends all transfers, but a missing file is no failure.

    Args:
        timeout_s: limit on the time spent with the stores. Time between the calls does not count.

    Attributes:
        spent_s: the time spent with the stores so far.
    """

    def __init__(self, timeout_s: float) -> None:
        self.files: list[Download] = []
        self.spent_s = 0.0
        self._timeout_s = timeout_s

    @property
    def size(self) -> int:
        """The sum of the sizes that are known, in bytes."""
        return sum(file.size or 0 for file in self.files)

    @property
    def has_sizes(self) -> bool:
        """Whether the size of every file is known."""
        return all(file.size is not None for file in self.files)

    async def prepare(self) -> None:
        """Let the stores set themselves up, outside the time limit."""
        for file in self.files:
            await file.store.prepare(file.claim.url)

    async def learn_sizes(self) -> None:
        """Request the files whose claims have no size."""
        await self._for_each([file for file in self.files if file.size is None], Download.open)

    async def read(self) -> list[memoryview | ClaimMissing]:
        """Return each file's content, or why it is missing."""
        await self._for_each([file for file in self.files if file.content is None], Download.read)
        return [file.content for file in self.files if file.content is not None]

    def hang_up(self) -> None:
        """End the requests whose content has not been read. `read` would repeat them."""
        for file in self.files:
            file.hang_up()

    async def _for_each(self, files: Sequence[Download], step: Callable[[Download], Coroutine[Any, Any, None]]) -> None:
        if not files:
            return
        began = time.monotonic()
        tasks = [asyncio.create_task(step(file)) for file in files]
        try:
            await asyncio.wait(tasks, timeout=self._timeout_s - self.spent_s, return_when=asyncio.FIRST_EXCEPTION)
        finally:
            self.spent_s += time.monotonic() - began
            errors = [error for task in tasks if task.done() and (error := task.exception())]
            slow = [file.claim.url for file, task in zip(files, tasks, strict=True) if task.cancel()]
        if errors:
            for error in errors[1:]:
                error.__traceback__ = None  # Its frames refer to the files, in a cycle.
            raise errors[0]
        if slow:
            others = f" and {len(slow) - 1} more of the job's {len(self.files)} files" if len(slow) > 1 else ""
            raise ClaimUnavailable(
                f"{slow[0]}{others} did not arrive within {self._timeout_s:g} s (HEIMDALL_CLAIM_TIMEOUT_S)"
            )
