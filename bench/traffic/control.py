"""Control the load generator, which publishes jobs and receives answers in a separate process.

It drains a filled queue, keeps a queue full, or publishes at a constant rate whatever the answers (an open loop).
"""

import asyncio
import multiprocessing
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from multiprocessing.connection import Connection
from typing import Any

import uvloop

from bench.traffic.generator import JobSource
from bench.traffic.requests import Address, Drained
from worker.runtime.memory import tune_memory


class Traffic:
    """The interface to the load generator, created by `traffic`."""

    def __init__(self, pipe: Connection[Any, Any], pid: int) -> None:
        self._pipe = pipe
        self.pid = pid

    def connect(self, connections: int) -> None:
        """Open the broker connections for the constant-rate tests, `flood` and `latencies`.

        The connections publish at staggered times.
        """
        self._ask("connect", connections)

    def fill(self, to: Address, count: int) -> None:
        """Pre-fill a queue with jobs, and wait until the broker has confirmed them."""
        self._ask("fill", to, count)

    def keep(self, seconds: float) -> None:
        """Start keeping the queue full for the given duration, by publishing a new job for each reply.

        Call `answers` for the results.
        """
        self._pipe.send(("keep", seconds))

    def flood(self, rate: float, seconds: float) -> None:
        """Start publishing at a constant rate, to the same queue as the last `fill`. `answers` returns the results."""
        self._pipe.send(("flood", rate, seconds))

    def expect(self, count: int, timeout_s: float) -> None:
        """Start collecting the replies to the jobs that `fill` published. Call `answers` for the results."""
        self._pipe.send(("drain", count, timeout_s))

    def answers(self, wait_s: float) -> Drained | None:
        """Return the replies collected by `keep`, `flood` or `expect`, or None if not finished within `wait_s`."""
        return self._read() if self._pipe.poll(wait_s) else None

    def latencies(self, to: Address, rate: float, seconds: float) -> list[float]:
        """Publish at a constant rate and return the latencies.

        Each latency is measured from the job's scheduled publishing time, so that it includes publisher stalls.
        """
        return self._ask("latencies", to, rate, seconds)  # type: ignore[no-any-return]

    def _ask(self, *words: Any) -> Any:
        self._pipe.send(words)
        return self._read()

    def _read(self) -> Any:
        answer = self._pipe.recv()
        if isinstance(answer, Exception):
            raise answer
        return answer


@contextmanager
def traffic(url: str) -> Iterator[Traffic]:
    """Run the load generator until the end of the block.

    Args:
        url: URL of the broker.
    """
    context = multiprocessing.get_context("spawn")
    ours, theirs = context.Pipe()
    process = context.Process(target=_main, args=(url, theirs), daemon=True)
    process.start()
    theirs.close()
    assert process.pid is not None
    try:
        yield Traffic(ours, process.pid)
    finally:
        process.terminate()
        process.join()


def _main(url: str, pipe: Connection[Any, Any]) -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # The benchmark handles Ctrl-C, and ends this process.
    tune_memory()  # Otherwise each copy of a large body costs a page fault every 4 KiB.
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        source = JobSource(url)
        while True:
            try:
                word, *arguments = pipe.recv()
            except EOFError:
                return
            try:
                pipe.send(runner.run(getattr(source, word)(*arguments)))
            except Exception as error:
                pipe.send(RuntimeError(f"the load generator failed at {word}: {error!r}"))
