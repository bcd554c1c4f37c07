"""Choose answered jobs for a measurement that may take only a small share of the time, and holds no job up."""

import asyncio
import math
import random
import time
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from worker.batch.answers import Answer
from worker.batch.job import Job

TIME_SHARE: Final = 0.01
_SAVED_S: Final = 0.3
"""Measuring may take 1 % of the time, of which up to 0.3 s is saved up.

The share of the jobs that are chosen is the share of the savings that is left, so a burst is sampled to its end.
"""
_BACKLOG_BATCH: Final = 24
"""A batch of this many jobs shows that others wait. At most one of them is chosen, whatever time is saved up."""
_HELD_BYTES: Final = 16 << 20
"""Memory for the bodies of the chosen jobs that are put off while the worker is busy."""
_HELD_JOBS: Final = 64
"""Limit on their number, because a small job's parsed fields and results take more memory than its body."""
_BUSY_S: Final = 0.2
"""A batch of several jobs shows that jobs wait. The worker then counts as busy for so long, even between two batches.

Near the peak load, spending the savings at once would double the 95th percentile of the latency.
"""
_PUT_OFF_S: Final = 2.0
_RESERVE_S: Final = 0.29
"""A job that was put off for `_PUT_OFF_S` is measured in a busy worker too, but only from the savings above this."""
_LOOK_S: Final = 0.02


class Sampler:
    """Measures a sample of the answered jobs, on the event loop.

    Args:
        callers_wait: returns whether the worker holds urgent jobs.
        clock: monotonic seconds.
    """

    def __init__(
        self, measure: Callable[[Job], None], callers_wait: Callable[[], bool], clock: Callable[[], float]
    ) -> None:
        self._measure = measure
        self._callers_wait = callers_wait
        self._clock = clock
        self._saved_s, self._saved_at = _SAVED_S, clock()
        self._busy_until = -math.inf
        self._due = 0.0
        """The number of jobs that are to be chosen next, with its fraction."""
        self._put_off: deque[tuple[float, Job]] = deque()
        self._held_bytes = 0
        self._has_put_off = asyncio.Event()

    def offer(self, answers: Sequence[Answer]) -> None:
        """Choose as many of these jobs as the time allows. Measure them now, unless the worker is busy."""
        now = self._clock()
        self._saved_s, self._saved_at = min(_SAVED_S, self._saved_s + TIME_SHARE * (now - self._saved_at)), now
        if len(answers) > 1:
            self._busy_until = now + _BUSY_S
        eligible = 1 if len(answers) >= _BACKLOG_BATCH else len(answers)
        count, self._due = divmod(self._due + eligible * max(0.0, self._saved_s) / _SAVED_S, 1)
        if not count:
            return
        for index in sorted(random.sample(range(len(answers)), int(count))):
            if (job := answers[index].located) is None:
                continue
            if not self._put_off and not self._is_busy():
                self._spend_on(job)
            elif len(self._put_off) < _HELD_JOBS and self._held_bytes < _HELD_BYTES:
                self._put_off.append((now, job))
                self._held_bytes += len(job.delivery.dataset)
                self._has_put_off.set()

    async def run(self) -> None:
        """Measure the jobs that were put off, until cancelled."""
        while True:
            await self._has_put_off.wait()
            await asyncio.sleep(_LOOK_S)
            while self._put_off and self._take_next():  # noqa: ASYNC110 - lets a caller's job in after each one
                await asyncio.sleep(0)
            if not self._put_off:
                self._has_put_off.clear()

    def _is_busy(self) -> bool:
        return self._callers_wait() or self._clock() < self._busy_until

    def _take_next(self) -> bool:
        """Measure or drop the oldest job that was put off. Return False if it should wait longer."""
        is_busy = self._is_busy()
        if is_busy and self._clock() < self._put_off[0][0] + _PUT_OFF_S:
            return False
        _, job = self._put_off.popleft()
        self._held_bytes -= len(job.delivery.dataset)
        if self._saved_s > (_RESERVE_S if is_busy else 0.0):
            self._spend_on(job)
        return True

    def _spend_on(self, job: Job) -> None:
        started = time.thread_time()
        self._measure(job)
        self._saved_s -= time.thread_time() - started
