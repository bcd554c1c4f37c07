"""The short form of `make swaps`: two model changes under load on two workers."""

import asyncio
import sys

import pytest

from bench.swaps.measure import measure

RATE = 40.0
"""Jobs per second: leaves processor time to the processes that prove a version, which yield to jobs."""

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1200)]


async def test_two_swaps_under_load() -> None:
    """No job is lost, refused or failed, and each is located by the version that its reply names."""
    figures = await asyncio.to_thread(measure, 2, RATE, 1.0)
    sys.stdout.write(figures.line() + "\n")
    assert figures.swaps == 2
    assert figures.jobs > 0
    assert (figures.lost, figures.refused, figures.errors, figures.mixed) == (0, 0, 0, 0)
