"""Read HTTP request bodies, and limit the memory that they use in total."""

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from fastapi import Request

from heimdall.gateway.options import GatewayLimits
from heimdall.gateway.problems import GatewayProblem


class Bodies:
    """Tracks the memory used by all request bodies, and enforces its limits."""

    def __init__(self, limits: GatewayLimits) -> None:
        self._limits = limits
        self._held: Counter[str] = Counter()

    @property
    def held(self) -> int:
        """Total size of the request bodies in memory, in bytes."""
        return self._held.total()

    @contextmanager
    def reading(self, request: Request, caller: str) -> Iterator["Body"]:
        """Yield a reader for a request's body. The bytes read count towards the limits until the block ends."""
        body = Body(request, partial(self._take, caller), self._limits.body_bytes)
        try:
            yield body
        finally:
            self._held[caller] -= body.length

    def _take(self, caller: str, more: int) -> None:
        """Reserve memory for `more` bytes. Each caller may use half of the total, so none can starve the rest."""
        if self._held[caller] + more > self._limits.held_bytes // 2:
            raise GatewayProblem(
                "too_many_requests",
                "your other requests have used up your memory quota: try again when they have finished",
            )
        if self.held + more > self._limits.held_bytes:
            raise GatewayProblem("unavailable", "the gateway's memory for request bodies is full: try again shortly")
        self._held[caller] += more


class Body:
    """Reads one request's body. A `Content-Length` above the limit is rejected before anything is read."""

    def __init__(self, request: Request, hold: Callable[[int], None], limit: int) -> None:
        self._request, self._hold, self._limit = request, hold, limit
        self.length = 0
        """Bytes read so far."""

    async def read(self) -> bytes:
        """Read the entire body.

        Raises:
            GatewayProblem: the body exceeds a limit.
            ClientDisconnect: the client disconnected.
        """
        self._check_stated()
        chunks = []
        async for chunk in self._request.stream():
            self._take(len(chunk))
            chunks.append(chunk)
        return b"".join(chunks)

    def _check_stated(self) -> None:
        stated = self._request.headers.get("content-length", "0")
        if not stated.isdecimal() or int(stated) > self._limit:
            raise self._too_large()
        if self._request.headers.get("content-encoding", "identity") != "identity":
            raise GatewayProblem(
                "unsupported_media_type", "Content-Encoding is not supported: send the body uncompressed"
            )

    def _take(self, more: int) -> None:
        if self.length + more > self._limit:
            raise self._too_large()
        self._hold(more)
        self.length += more

    def _too_large(self) -> GatewayProblem:
        return GatewayProblem("too_large", f"the body is larger than the limit of {self._limit} bytes")
