"""An event loop on which waiting takes no real time, and whose threads take turns with it, so that runs repeat."""

import asyncio
import selectors
import sys
import threading
import time
from collections import defaultdict, deque
from contextlib import ExitStack, contextmanager
from functools import partial
from types import SimpleNamespace
from unittest.mock import patch

EPOCH_S = 1_800_000_000.0
"""The time of day at which a simulation begins."""


class VirtualLoop(asyncio.SelectorEventLoop):
    """Jumps to its next timer. Work in an executor takes no time, except while it calls `block_until`."""

    def __init__(self):
        selector = selectors.SelectSelector()
        selector.select = self._advance
        super().__init__(selector)
        self._now = 0.0
        self._work = defaultdict(deque)
        self._turn = threading.Semaphore(0)

    def time(self):
        """Return the virtual time."""
        return self._now

    def run_in_executor(self, executor, function, *arguments):
        """Queue work for an executor that has one thread."""
        future = self.create_future()
        self._work[executor].append((future, partial(function, *arguments)))
        if len(self._work[executor]) == 1:
            self.call_soon(self._begin, executor)
        return future

    def block_until(self, future):
        """In an executor's thread, let the loop go on until the future is done."""
        resumed = threading.Semaphore(0)
        future.add_done_callback(lambda _: self._hand_over(resumed.release))
        self._turn.release()
        resumed.acquire()

    @contextmanager
    def as_clock(self):
        """Let the modules that handle jobs read this loop's time."""
        clock = SimpleNamespace(
            monotonic=self.time,
            perf_counter=self.time,
            time=lambda: EPOCH_S + self._now,
            time_ns=lambda: round(1e9 * (EPOCH_S + self._now)),
        )
        with ExitStack() as patches:
            for name, module in list(sys.modules.items()):
                if name.startswith(("worker.", "heimdall.inference.")) and getattr(module, "time", None) is time:
                    patches.enter_context(patch.object(module, "time", clock))
            yield

    def _advance(self, seconds):
        assert seconds is not None, "everything waits for something that will never happen"
        self._now += seconds
        return []

    def _hand_over(self, wake_thread):
        wake_thread()
        self._turn.acquire()

    def _begin(self, executor):
        future, work = self._work[executor][0]

        def run():
            try:
                self.call_soon(self._end, executor, partial(future.set_result, work()))
            except Exception as error:
                self.call_soon(self._end, executor, partial(future.set_exception, error))
            self._turn.release()

        self._hand_over(partial(executor.submit, run))

    def _end(self, executor, resolve):
        future, _ = self._work[executor].popleft()
        if not future.done():
            resolve()
        if self._work[executor]:
            self._begin(executor)


class Core:
    """A processor core that its threads share equally.

    Args:
        speed: seconds of work that it does in a second.
    """

    def __init__(self, loop, speed):
        self._loop, self._speed = loop, speed
        self._left_s, self._at, self._timer = {}, 0.0, None

    def compute(self, seconds):
        """Occupy the calling thread with so much work."""
        done = self._loop.create_future()
        self._update(joining={done: seconds})
        self._loop.block_until(done)

    def _update(self, joining=()):
        now = self._loop.time()
        done_s = (now - self._at) * self._speed / max(1, len(self._left_s))
        self._left_s, self._at = {future: left_s - done_s for future, left_s in self._left_s.items()}, now
        self._left_s.update(joining)
        for future in [future for future, left_s in self._left_s.items() if left_s < 1e-6]:
            del self._left_s[future]
            future.set_result(None)
        if self._timer is not None:
            self._timer.cancel()
        if self._left_s:
            next_s = min(self._left_s.values()) * len(self._left_s) / self._speed
            self._timer = self._loop.call_later(next_s, self._update)
