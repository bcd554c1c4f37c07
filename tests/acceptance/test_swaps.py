"""A short version of `make swaps`, which changes the model twice on two workers under load."""

import asyncio
import sys

import pytest

from bench.swaps.measure import measure

RATE = 40.0
"""Jobs per second. The rate is low enough to leave CPU time for low-priority model validation."""

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.timeout(1200)]


async def test_swapping_models_under_load_loses_no_jobs() -> None:
    """No job is lost, rejected or failed, and each reply names the model version that computed it."""
    figures = await asyncio.to_thread(measure, 2, RATE, 1.0)
    sys.stdout.write(figures.line() + "\n")
    assert figures.swaps == 2
    assert figures.jobs > 0
    assert (figures.lost, figures.refused, figures.errors, figures.mixed) == (0, 0, 0, 0)
