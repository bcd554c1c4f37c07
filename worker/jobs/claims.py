"""Fetch datasets that are stored outside the message (claim-check pattern) before their jobs are batched.

A store may be slow, so no other job waits for a fetch. Each dataset counts against a memory budget until its job
leaves the worker. If the budget is used up, further claims wait.

A claim includes the dataset's size and SHA-256, which error messages never reveal. They prove that the publisher knows
the data. Otherwise, anyone who knew the URL of another user's dataset could submit it as a job.

If a job has one file per receiver, a missing file costs only its receiver. Every other failure of a store fails the
job, because a later attempt may get all the files, and so a better fix.
"""

import asyncio
import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from typing import Any, Final

import structlog

from heimdall.errors.jobs import (
    ClaimMissing,
    ClaimRefused,
    ClaimUnavailable,
    InternalError,
    JobError,
    MalformedEnvelope,
    TooLarge,
)
from heimdall.infra.tasks import shield
from heimdall.wire.claim import Claim, ClaimHeader, claims_of
from heimdall.wire.job import SIGMF_CONTENT_TYPE
from heimdall.wire.problems import ProblemError
from worker.jobs.channels import MOST_GROWTH, Fetched, joined
from worker.jobs.claim_stores import FILES_AT_ONCE, ClaimStores
from worker.jobs.delivery import Delivery
from worker.jobs.memory_budget import MemoryBudget

log = structlog.get_logger(__name__)

FETCHES_AT_ONCE: Final = 4
_MARGIN_S: Final = 1.0
"""Seconds by which the event loop's timeout for a dataset download exceeds the download thread's own timeout.

The thread should time out first, because its error message is more precise. The event loop's timeout is still needed,
since the thread cannot time out while it is blocked in a storage call.
"""


class Claims:
    """Fetches the external datasets that jobs refer to, in the background and within a memory budget.

    Args:
        stores: the allow-list.
        max_bytes: maximum size of a job's datasets.
        memory_bytes: memory for the datasets of all jobs that are held.
        timeout_s: time limit for a fetch.
    """

    def __init__(self, stores: ClaimStores, *, max_bytes: int, memory_bytes: int, timeout_s: float) -> None:
        self._stores = stores
        self._max_bytes = max_bytes
        self._timeout_s = timeout_s
        self._budget = MemoryBudget(memory_bytes)
        self._threads = ThreadPoolExecutor(FETCHES_AT_ONCE, thread_name_prefix="claims")
        self._files = ThreadPoolExecutor(FILES_AT_ONCE, thread_name_prefix="claimed-files")
        self._thread_free = asyncio.Semaphore(FETCHES_AT_ONCE)
        self._tasks: dict[asyncio.Task[None], Delivery] = {}
        self.progress_at = time.monotonic()
        """Monotonic time of the last progress in fetching, for the liveness check.

        It is updated when a store replies, when a fetch ends, and when a fetch starts after an idle period.
        """

    def take(self, delivery: Delivery, put: Callable[[Delivery], None]) -> None:
        """Pass a job to the callback `put`. If the job has an external dataset, fetch it in the background first.

        This method never blocks or raises.

        Args:
            put: receives the job. For a job with a claim, either `fetched` or `error` is set.
        """
        header = delivery.headers.claim
        if header is None or delivery.error is not None:
            put(delivery)
            return
        if not self._tasks:
            self.progress_at = time.monotonic()
        task = asyncio.get_running_loop().create_task(self._redeem(delivery, header, put))
        self._tasks[task] = delivery
        task.add_done_callback(lambda done: self._tasks.pop(done, None))

    async def drain(self) -> None:
        """Wait until all fetches have finished. No new jobs may be added meanwhile."""
        while self._tasks:
            await asyncio.wait(set(self._tasks))

    def withdraw(self) -> list[Delivery]:
        """Cancel all fetches and return their jobs, so that the caller can requeue them."""
        withdrawn = list(self._tasks.values())
        for task in self._tasks:
            task.cancel()
        return withdrawn

    def close(self) -> None:
        """Stop the threads that fetch external datasets."""
        for threads in (self._threads, self._files):
            threads.shutdown(wait=False, cancel_futures=True)

    def forget(self, deliveries: Iterable[Delivery]) -> None:
        """Release the memory reserved for these jobs' datasets, once the worker is done with the jobs."""
        if self._budget.used:
            self._budget.give(sum(len(delivery.fetched.dataset) for delivery in deliveries if delivery.fetched))

    async def _redeem(self, delivery: Delivery, header: ClaimHeader, put: Callable[[Delivery], None]) -> None:
        try:
            delivery = replace(delivery, fetched=await self._fetch(delivery, header))
        except JobError as error:
            delivery = replace(delivery, error=error.detach_traceback())
        except Exception as error:
            log.exception("job.internal_error", job_id=delivery.job_id)
            bug = InternalError(f"fetching the body failed unexpectedly ({type(error).__name__})")
            delivery = replace(delivery, error=bug)
        self.progress_at = time.monotonic()
        put(delivery)

    async def _fetch(self, delivery: Delivery, header: ClaimHeader) -> Fetched:
        """Fetch a job's dataset. Its size stays reserved in the memory budget until `forget` is called."""
        claims = claims_of(header)
        self._check(delivery, claims)
        found: Sequence[Claim | JobError] = claims
        if any(claim.size is None for claim in claims):
            found = await self._in_thread(delivery, claims, partial(self._sized, claims, delivery.publisher))
        size, kept = self._size(found), 0
        if not isinstance(header, Claim):
            size = min(MOST_GROWTH * size, self._max_bytes)
        await self._budget.take(size)
        try:
            fetched = await self._in_thread(delivery, claims, partial(self._read, delivery, header, found))
            kept = len(fetched.dataset)
        finally:
            self._budget.give(size - kept)
        return fetched

    async def _in_thread[Value](
        self, delivery: Delivery, claims: Sequence[Claim], ask: Callable[[float], Value]
    ) -> Value:
        """Run a blocking file or S3 call in a thread, with a timeout that starts once a thread is free.

        Args:
            ask: called with the time at which to give up, monotonic seconds.
        """
        await self._thread_free.acquire()
        if not delivery.held:
            self._thread_free.release()
            raise ClaimUnavailable(f"{claims[0].url} was not fetched, because the connection to the broker was lost")
        ends = time.monotonic() + self._timeout_s
        reading = asyncio.get_running_loop().run_in_executor(self._threads, ask, ends)
        reading.add_done_callback(self._end_read)
        try:
            async with asyncio.timeout(self._timeout_s + _MARGIN_S):
                # Shielded, because the thread stays busy until its call to the store returns.
                return await shield(reading)
        except TimeoutError:
            raise ClaimUnavailable(f"{claims[0].url} was not fetched within {self._timeout_s:g} s") from None

    def _sized(self, claims: Sequence[Claim], user: str | None, _: float) -> list[Claim | JobError]:
        return self._for_each(claims, lambda claim: self._stores.sized(claim, user))

    def _read(self, delivery: Delivery, header: ClaimHeader, found: Sequence[Claim | JobError], ends: float) -> Fetched:
        files = self._for_each(found, lambda claim: self._stores.read(claim, delivery.publisher, ends))
        if not isinstance(header, Claim):
            return joined(files, [claim.url for claim in header], delivery.headers.sigmf or "", self._max_bytes)
        if isinstance(files[0], JobError):
            raise files[0]
        return Fetched(files[0])

    def _for_each[Value](
        self, claims: Sequence[Claim | JobError], ask: Callable[[Claim], Value]
    ) -> list[Value | JobError]:
        """Ask the stores about all files at once. A missing file's error takes its place, and any other is raised."""

        def unless_missing(claim: Claim | JobError) -> Value | JobError:
            try:
                return claim if isinstance(claim, JobError) else ask(claim)
            except ClaimMissing as error:
                if error.is_store_missing:
                    raise
                return error.detach_traceback()

        return list(self._files.map(unless_missing, claims))

    def _end_read(self, _: asyncio.Future[Any]) -> None:
        self._thread_free.release()
        self.progress_at = time.monotonic()

    def _check(self, delivery: Delivery, claims: Sequence[Claim]) -> None:
        """Validate a job's dataset references as far as possible without contacting the store."""
        if delivery.content_type != SIGMF_CONTENT_TYPE or delivery.message.body:
            raise MalformedEnvelope(
                f"a job with a claim must have the content_type {SIGMF_CONTENT_TYPE}, and an empty body"
            )
        if not self._stores.prefixes:
            raise ClaimRefused("this worker accepts no claims, because its HEIMDALL_CLAIM_SOURCES is empty")
        for claim in claims:
            self._stores.check_claim(claim, delivery.publisher)
        self._size(claims)

    def _size(self, claims: Sequence[Claim | JobError]) -> int:
        """Return the sum of the known dataset sizes. Raise `TooLarge` if it exceeds the limit."""
        size = sum(claim.size or 0 for claim in claims if isinstance(claim, Claim))
        if size > self._max_bytes:
            detail = (
                f"the claimed data has {size} bytes; the limit is {self._max_bytes}: store 16-bit samples (ci16_le) or "
                "a shorter recording, or raise HEIMDALL_CLAIM_MAX_BYTES"
            )
            raise TooLarge(
                detail, [ProblemError(detail=detail, pointer="headers/claim/size", expected=self._max_bytes)]
            )
        return size
