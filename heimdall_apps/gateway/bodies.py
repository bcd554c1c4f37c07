"""Read HTTP request bodies within a limit on their total memory. An upload for which there is no room waits its turn.

While at most half of the memory is in use, a body takes it step by step, so a slow upload holds little more than it has
sent. Beyond that, a body waits until all that it still needs is free. So the other half is only ever held by bodies
that can finish, and uploads cannot block each other for ever.

Once the broker has confirmed a job, its body is *spare*: it serves only to publish the job again if the reply is lost.
A spare body counts against no quota, and is dropped as soon as an upload needs its room.

The same memory holds what has no known size until it is made: the job of an upload that is decoded, and a large
response. It is counted at once, even beyond the limit. Only a few are made at a time, and none while the limit is
exceeded, so the excess stays small.
"""

import asyncio
import time
from collections import Counter, deque
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, nullcontext
from typing import Final

from fastapi import Request

from heimdall.client.transport.job_message import MAX_BODY_BYTES
from heimdall_apps.gateway.options import HOLD_BACK, GatewayLimits
from heimdall_apps.gateway.problems import GatewayProblem

_STEP_BYTES: Final = 320 * 1024
"""The most that uvicorn hands over at once. It stops reading above 64 KiB, and one read has up to 256 KiB."""


class Bodies:
    """Shares out the memory for request bodies. Each caller may use half of it, so that none can starve the rest."""

    def __init__(self, limits: GatewayLimits) -> None:
        self.limits = limits
        self._reserved: Counter[str] = Counter()
        self._lines: dict[str, deque[tuple[int, asyncio.Future[None]]]] = {}
        """Each caller's waiting uploads, oldest first, with the bytes that they need."""
        self._waiting = 0
        self._spare: dict[Body, Callable[[], None]] = {}
        """The spare bodies, oldest first, each with the function that drops it."""
        self._spare_bytes = 0
        self._released = asyncio.Event()

    @property
    def held(self) -> int:
        """Bytes of memory that bodies occupy or have reserved."""
        return self._reserved.total() + self._spare_bytes

    @contextmanager
    def reading(self, request: Request, caller: str, patience_s: float) -> Iterator[Body]:
        """Yield a reader for a request's body. It counts towards the limits until the block ends, or it is spare.

        Args:
            patience_s: how long the upload may wait for its turn.
        """
        body = Body(request, self, caller, patience_s)
        try:
            yield body
        finally:
            self._forget_spare(body)
            body.release()

    @asynccontextmanager
    async def making(self, caller: str, slots: asyncio.Semaphore, patience_s: float) -> AsyncIterator[None]:
        """Hold one of the slots, at a time when no limit is exceeded. Count what the block makes with `take`.

        Raises:
            GatewayProblem: a limit is still exceeded after `patience_s`.
        """
        deadline = asyncio.get_running_loop().time() + patience_s
        while True:
            async with slots:
                if self._fits(caller, 0, self.limits.held_bytes):
                    yield
                    return
            try:  # Without a slot, which another caller may be able to use.
                async with asyncio.timeout_at(deadline):
                    while not self._fits(caller, 0, self.limits.held_bytes):
                        await self._released.wait()
            except TimeoutError:
                raise self._no_turn(caller, 0, patience_s) from None

    def take_step(self, caller: str, size: int) -> bool:
        """Reserve a part of a body if memory is plentiful. Return whether it is."""
        if caller in self._lines or not self._fits(caller, size, self.limits.held_bytes // 2):
            return False
        self.take(caller, size)
        return True

    async def take_rest(self, caller: str, size: int, patience_s: float) -> None:
        """Reserve the rest of a body, after the caller's earlier uploads.

        Raises:
            GatewayProblem: too many uploads are waiting, or this one's turn has not come in time.
        """
        if self._waiting >= self.limits.waiting_uploads:
            raise GatewayProblem("unavailable", "too many uploads are waiting for memory: try again shortly")
        turn = asyncio.get_running_loop().create_future()
        self._lines.setdefault(caller, deque()).append((size, turn))
        self._waiting += 1
        self._grant()
        try:
            async with asyncio.timeout(patience_s):
                await turn
        except (TimeoutError, asyncio.CancelledError) as error:
            self.give(caller, 0 if turn.cancelled() else size)  # Its turn may have come at the same moment.
            if isinstance(error, TimeoutError):
                raise self._no_turn(caller, size, patience_s) from None
            raise
        finally:
            self._waiting -= 1

    def take(self, caller: str, size: int) -> None:
        """Reserve memory, whether or not it fits."""
        self._reserved[caller] += size
        while self._spare and self.held > self.limits.held_bytes:
            body, drop = next(iter(self._spare.items()))
            self._forget_spare(body)
            drop()

    def give(self, caller: str, size: int) -> None:
        """Release reserved memory, and let the uploads that now fit go on."""
        self._reserved[caller] -= size
        self._grant()
        self._released.set()
        self._released.clear()

    def keep_spare(self, body: Body, drop: Callable[[], None], kept_bytes: int = 0) -> None:
        """Count a body as spare from now on. `drop` must free it, except for `kept_bytes`, which stay reserved."""
        if body not in self._spare:
            self._spare[body] = drop
            body.length -= kept_bytes
            self._spare_bytes += body.length
            body.release(keep=kept_bytes)

    def _fits(self, caller: str, size: int, limit_bytes: int) -> bool:
        return self._reserved[caller] + size <= limit_bytes // 2 and self._reserved.total() + size <= limit_bytes

    def _forget_spare(self, body: Body) -> None:
        if self._spare.pop(body, None):
            self._spare_bytes -= body.length

    def _grant(self) -> None:
        """Wake the waiting uploads that fit. Callers who hold the least go first."""
        for caller in sorted(self._lines, key=self._reserved.__getitem__):
            line = self._lines[caller]
            while line and (line[0][1].cancelled() or self._fits(caller, line[0][0], self.limits.held_bytes)):
                size, turn = line.popleft()
                if not turn.cancelled():
                    self.take(caller, size)
                    turn.set_result(None)
            if not line:
                del self._lines[caller]

    def _no_turn(self, caller: str, size: int, patience_s: float) -> GatewayProblem:
        waited = f"the request has waited {patience_s:g} s for memory, and no job was published"
        if self._reserved[caller] + size > self.limits.held_bytes // 2:
            return GatewayProblem(
                "too_many_requests", f"{waited}: your other requests use up your quota; try again when they have ended"
            )
        return GatewayProblem("unavailable", f"{waited}: the gateway's memory for bodies is full; try again shortly")


class Body:
    """Reads one request's body. A `Content-Length` above the limit is rejected before anything is read.

    Attributes:
        length: the bytes read so far, or those of what the body has become.
        waited_s: how long the upload has waited for its turn.
    """

    def __init__(self, request: Request, bodies: Bodies, caller: str, patience_s: float) -> None:
        self._request, self._bodies, self._caller, self._patience_s = request, bodies, caller, patience_s
        self._limit = bodies.limits.body_bytes
        self._reserved = 0
        self.length = 0
        self.waited_s = 0.0

    async def read(self) -> bytes:
        """Read the entire body.

        Raises:
            GatewayProblem: the body exceeds a limit, or its turn has not come in time.
            ClientDisconnect: the client disconnected.
        """
        expected, chunks = self._expected_bytes(), []
        await self._make_room(expected)
        async for chunk in self._request.stream():
            if self.length + len(chunk) > self._limit:
                raise self._too_large()
            self.length += len(chunk)
            chunks.append(chunk)
            await self._make_room(expected)
        self.release(keep=self.length)
        return b"".join(chunks)

    @asynccontextmanager
    async def converting(self, slots: asyncio.Semaphore) -> AsyncIterator[None]:
        """Wait for a turn to make something larger of the body. Call `replace` right after the block.

        Raises:
            GatewayProblem: its turn has not come in time.
        """
        began = time.monotonic()
        async with self._bodies.making(self._caller, slots, self._patience_s - self.waited_s):
            self.waited_s += time.monotonic() - began
            yield

    def replace(self, size: int) -> None:
        """Count so many bytes instead of those that were read."""
        if (growth := size - self._reserved) > 0:
            self._bodies.take(self._caller, growth)
            self._reserved = size
        self.length = size
        self.release(keep=size)

    def release(self, keep: int = 0) -> None:
        """Give back the memory that is reserved for this body, except for `keep` bytes."""
        surplus, self._reserved = self._reserved - keep, keep
        self._bodies.give(self._caller, surplus)

    async def _make_room(self, expected: int) -> None:
        """Reserve memory for the next chunk, before it is taken from the connection."""
        step = min(self.length + _STEP_BYTES, expected) - self._reserved
        if step <= 0:
            return
        if self._bodies.take_step(self._caller, step):
            self._reserved += step
            return
        began = time.monotonic()
        with self._request.scope.get(HOLD_BACK, nullcontext)():
            await self._bodies.take_rest(self._caller, expected - self._reserved, self._patience_s)
        self._reserved, self.waited_s = expected, time.monotonic() - began

    def _expected_bytes(self) -> int:
        """Check the request's headers, and return the most that its body can have."""
        stated = self._request.headers.get("content-length", str(self._limit))
        if not stated.isdecimal() or int(stated) > self._limit:
            raise self._too_large()
        if self._request.headers.get("content-encoding", "identity") != "identity":
            raise GatewayProblem(
                "unsupported_media_type", "Content-Encoding is not supported: send the body uncompressed"
            )
        return int(stated)

    def _too_large(self) -> GatewayProblem:
        setting = ", or raise the gateway's --max-body-bytes" if self._limit < MAX_BODY_BYTES else ""
        return GatewayProblem(
            "too_large",
            f"the body is larger than the limit of {self._limit} bytes: send 16-bit samples (ci16_le) or a shorter "
            f"recording, or publish a claim check through RabbitMQ{setting}",
        )
