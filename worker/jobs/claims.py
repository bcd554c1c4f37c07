"""Fetch datasets that are stored outside the message (claim-check pattern) before their jobs are batched.

A store may be slow, so no other job waits for a fetch. Each dataset counts against a memory budget until its job
leaves the worker. If the budget is used up, further claims wait.

A claim includes the dataset's size and SHA-256, which error messages never reveal. They prove that the publisher knows
the data. Otherwise, anyone who knew the URL of another user's dataset could submit it as a job.

If a job has one file per receiver, a missing file costs only its receiver. Every other failure of a store fails the
job, because a later attempt may get all the files, and so a better fix.
"""

import asyncio
import resource
import time
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import ExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial
from typing import Final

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
from heimdall.inference.parsing.channels import Fetched, choose_channels
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from heimdall.wire.claim import Claim, ClaimHeader, claims_of
from heimdall.wire.job import SIGMF_CONTENT_TYPE
from heimdall.wire.problems import ProblemError
from heimdall.wire.sigmf import MAX_CHANNELS
from worker.jobs.claim_memory import ClaimMemory
from worker.jobs.claim_stores import ClaimStores
from worker.jobs.delivery import Delivery, FetchTime
from worker.jobs.downloads import Download, Downloads, computed
from worker.jobs.memory_budget import MemoryBudget

log = structlog.get_logger(__name__)

FETCHES_AT_ONCE: Final = 16
"""Jobs that have their turn at the stores. More would only open more connections: at 50 ms each, these make 320/s."""
TURN_S: Final = 0.25
"""After this time, a fetch goes on without its turn, so that slow ones do not keep the others waiting."""
OPEN_WAIT_S: Final = 5.0
"""How long a job's requests stay open while it waits for memory. Stores drop replies that nobody reads."""


class Claims:
    """Fetches the external datasets that jobs refer to, in the background and within a memory budget.

    Args:
        stores: the allow-list.
        max_bytes: maximum size of a job's datasets.
        memory_bytes: memory for the datasets of all jobs that are held.
        timeout_s: time limit for a fetch. Waiting for a turn or for memory does not count.
        fewest_receivers: returns the number of receivers that the serving models need.
    """

    def __init__(
        self,
        stores: ClaimStores,
        *,
        max_bytes: int,
        memory_bytes: int,
        timeout_s: float,
        fewest_receivers: Callable[[], int] = lambda: FEWEST_RECEIVERS,
    ) -> None:
        self._stores = stores
        self._max_bytes = max_bytes
        self._timeout_s = timeout_s
        self._fewest_receivers = fewest_receivers
        self._memory = ClaimMemory(memory_bytes)
        self._reservations: dict[int, ExitStack] = {}
        """The memory of each fetched job, by the identity of its message."""
        self._descriptors = MemoryBudget(_most_open_files())
        self._turns = asyncio.Semaphore(FETCHES_AT_ONCE)
        self._tasks: dict[asyncio.Task[None], Delivery] = {}
        self.progress_at = time.monotonic()
        """Monotonic time of the last progress in fetching, for the liveness check.

        It is updated when a job's turn at the stores begins, when a fetch ends, and when a fetch starts after an idle
        period.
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

    async def close(self) -> None:
        """Close the stores of external datasets."""
        await self._stores.close()

    def forget(self, deliveries: Iterable[Delivery]) -> None:
        """Release the memory reserved for these jobs' datasets, once the worker is done with the jobs."""
        if self._reservations:
            for delivery in deliveries:
                if reservation := self._reservations.pop(id(delivery.message), None):
                    reservation.close()

    async def _redeem(self, delivery: Delivery, header: ClaimHeader, put: Callable[[Delivery], None]) -> None:
        downloads, fetched, failure = Downloads(self._timeout_s), None, None
        try:
            with ExitStack() as reservation:
                fetched = await self._fetch(delivery, header, downloads, reservation)
                self._reservations[id(delivery.message)] = reservation.pop_all()
        except JobError as error:
            failure = error.detach_traceback()
        except Exception as error:
            log.exception("job.internal_error", job_id=delivery.job_id)
            failure = InternalError(f"fetching the body failed unexpectedly ({type(error).__name__})")
        finally:
            downloads.hang_up()
        self.progress_at = time.monotonic()
        fetch_time = FetchTime(downloads.spent_s, self.progress_at) if downloads.spent_s else None
        put(replace(delivery, fetched=fetched, error=failure, fetch_time=fetch_time))

    async def _fetch(
        self, delivery: Delivery, header: ClaimHeader, downloads: Downloads, reservation: ExitStack
    ) -> Fetched:
        """Fetch a job's dataset, and add the memory that it needs to `reservation`."""
        self._check_envelope(delivery)
        claims = claims_of(header)
        downloads.files = [Download(claim, self._stores.check_claim(claim, delivery.publisher)) for claim in claims]
        self._check_size(downloads.size)
        await downloads.prepare()
        async with self._descriptors.reserved(len(claims)):
            files = await self._download(delivery, downloads, reservation)
        if isinstance(header, Claim):
            if isinstance(files[0], JobError):
                raise files[0]
            return Fetched(await computed(files[0].tobytes, downloads.size))
        urls, sigmf = [claim.url for claim in claims], delivery.headers.sigmf or ""
        choose = partial(choose_channels, files, urls, sigmf, self._max_bytes, self._fewest_receivers())
        channels = await computed(choose, downloads.size)
        if channels.size > downloads.size:
            await self._memory.reserve_growth(channels.size - downloads.size, reservation)
        return await computed(channels.joined, channels.size)

    async def _download(
        self, delivery: Delivery, downloads: Downloads, reservation: ExitStack
    ) -> list[memoryview | ClaimMissing]:
        """Read a job's files once there is memory for them. Sizes that the job omits are taken from the replies."""
        if downloads.has_sizes:
            await self._memory.reserve(downloads.size, reservation)
            async with self._turn(delivery):
                return await downloads.read()
        async with self._turn(delivery):
            await downloads.learn_sizes()
            self._check_size(downloads.size)
            self.progress_at = time.monotonic()
            timer = asyncio.get_running_loop().call_later(OPEN_WAIT_S, downloads.hang_up)
            try:
                await self._memory.reserve(downloads.size, reservation)
            finally:
                timer.cancel()
            _require_session(delivery)
            return await downloads.read()

    @asynccontextmanager
    async def _turn(self, delivery: Delivery) -> AsyncIterator[None]:
        """Wait for a turn at the stores. It ends with the block, or after `TURN_S`."""
        await self._turns.acquire()
        with ExitStack() as turn:
            turn.callback(self._turns.release)
            turn.callback(asyncio.get_running_loop().call_later(TURN_S, turn.close).cancel)
            _require_session(delivery)
            self.progress_at = time.monotonic()
            yield

    def _check_envelope(self, delivery: Delivery) -> None:
        if delivery.content_type != SIGMF_CONTENT_TYPE or delivery.message.body:
            raise MalformedEnvelope(
                f"a job with a claim must have the content_type {SIGMF_CONTENT_TYPE}, and an empty body"
            )
        if not self._stores.prefixes:
            raise ClaimRefused("this worker accepts no claims, because its HEIMDALL_CLAIM_SOURCES is empty")

    def _check_size(self, size: int) -> None:
        if size > self._max_bytes:
            detail = (
                f"the claimed data has {size} bytes; the limit is {self._max_bytes}: store 16-bit samples (ci16_le) or "
                "a shorter recording, or raise HEIMDALL_CLAIM_MAX_BYTES"
            )
            raise TooLarge(
                detail, [ProblemError(detail=detail, pointer="headers/claim/size", expected=self._max_bytes)]
            )


def _require_session(delivery: Delivery) -> None:
    """Give up a job that the broker will deliver again, so that its files are not downloaded twice."""
    if not delivery.held:
        raise ClaimUnavailable("the dataset was not fetched, because the connection to the broker was lost")


def _most_open_files() -> int:
    """Return how many files may be open at once: half of the process's descriptors, but enough for any one job."""
    descriptors, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return max(descriptors // 2, MAX_CHANNELS)
