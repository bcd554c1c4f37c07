"""Tests of the memory allocator tuning."""

import asyncio
import platform
import subprocess
import sys
import threading

import pytest
import uvloop

from worker.runtime import memory

BATCHES = """
import resource
from worker.runtime.memory import tune_memory
{setup}
before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
for _ in range(50):
    buffers = [bytearray(1 << 20) for _ in range(8)]
    del buffers
print(resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before)
"""


def page_faults(setup: str) -> int:
    """Count the page faults of a process that allocates and frees the same buffers repeatedly."""
    return int(subprocess.check_output([sys.executable, "-c", BATCHES.format(setup=setup)]))


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc's allocator is tuned")
def test_freed_buffers_are_reused() -> None:
    """Only the first batch has to get its pages from the system."""
    assert page_faults("tune_memory()") < page_faults("") / 5


def test_memory_is_returned_without_an_error_while_the_worker_exits(monkeypatch: pytest.MonkeyPatch) -> None:
    """A worker that stops just after a swap still runs its timers, while it waits for the loop's executor to end."""
    errors = []
    done = threading.Event()
    monkeypatch.setattr(memory, "DELAY_S", 0.0)
    monkeypatch.setattr(memory, "trim", done.set)

    def on_error(_: asyncio.AbstractEventLoop, context: dict) -> None:
        errors.append(context["exception"])
        done.set()

    async def exit_after_a_swap() -> None:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(on_error)
        loop.run_in_executor(None, done.wait, 60)  # Stands for a call to the registry that has not returned yet.
        loop.call_soon(memory.return_memory_soon)
        await loop.shutdown_default_executor()

    uvloop.run(exit_after_a_swap())

    assert errors == []
    assert done.is_set()
