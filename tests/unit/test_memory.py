"""Tests of the memory allocator tuning."""

import platform
import subprocess
import sys

import pytest

BATCHES = """
import resource
from worker.memory import tune_memory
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
