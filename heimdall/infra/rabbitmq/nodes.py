"""Connect to whichever node of a cluster answers first."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence

from heimdall.infra.tasks import cancel_all


class Rotation[Node]:
    """The nodes of a cluster, in an order in which the node that was used last is tried last."""

    def __init__(self, nodes: Sequence[Node]) -> None:
        self._nodes = list(nodes)
        self._next = 0
        self.errors: dict[Node, Exception] = {}
        """The error of each node that has failed in the latest call of `first`."""

    async def first[Opened](
        self,
        attempt: Callable[[Node], Awaitable[Opened]],
        *,
        head_start_s: float,
        discard: Callable[[Opened], Awaitable[object]],
        failed: Callable[[dict[Node, Exception]], Exception],
    ) -> Opened:
        """Call `attempt` on each node, and return the first success.

        As in Happy Eyeballs (RFC 8305), the next attempt starts when one fails or its head start is over, and earlier
        attempts go on. A silent node therefore costs one head start, and a slow node still has all the caller's time.
        While an attempt goes on, nodes that have failed are tried again.

        Args:
            discard: closes what a second successful attempt has opened.
            failed: builds the exception to raise from every node's error. With a single node, that node's error is
                raised instead.
        """
        count = len(self._nodes)
        if count == 1:
            return await attempt(self._nodes[0])
        untried = deque((self._next + step) % count for step in range(count))
        running: dict[asyncio.Future[Opened], int] = {}
        errors = self.errors = {}
        try:
            while running or untried:
                if untried:
                    index = untried.popleft()
                    running[asyncio.ensure_future(attempt(self._nodes[index]))] = index
                    self._next = index + 1
                ended, _ = await asyncio.wait(running, timeout=head_start_s, return_when=asyncio.FIRST_COMPLETED)
                for task in [task for task in running if task.done()]:
                    index = running.pop(task)
                    if (error := _error_of(task)) is None:
                        self._next = index + 1
                        return task.result()
                    errors[self._nodes[index]] = error
                if not ended and not untried:
                    untried.extend(index for index in range(count) if index not in running.values())
            raise failed(errors)
        finally:
            _abandon(set(running), discard)


def _error_of[Opened](ended: asyncio.Future[Opened]) -> Exception | None:
    if ended.cancelled():  # By the AMQP library, which does so when the broker stops responding.
        return ConnectionError("the broker stopped responding")
    error = ended.exception()
    if error is None or isinstance(error, Exception):
        return error
    raise error


_abandoned: set[asyncio.Task[None]] = set()
"""Running clean-ups. The event loop keeps only weak references to tasks."""


def _abandon[Opened](attempts: set[asyncio.Future[Opened]], discard: Callable[[Opened], Awaitable[object]]) -> None:
    """End attempts in the background, because closing the connection to a silent node takes seconds."""

    async def end() -> None:
        await cancel_all(attempts)
        for attempt in attempts:
            if _error_of(attempt) is None:
                await discard(attempt.result())

    if attempts:
        task = asyncio.create_task(end())
        _abandoned.add(task)
        task.add_done_callback(_abandoned.discard)
