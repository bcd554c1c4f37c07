"""No check of `doctor` can hang."""

import asyncio

import pytest

from heimdall_apps.cli.commands.doctor.time_limit import within
from heimdall_apps.cli.console.finding import Part, State

PART = Part("RabbitMQ")


async def test_check_that_hangs_is_reported_even_if_its_clean_up_hangs_too():
    """Closing a channel does so on a blocked connection."""

    async def examination():
        yield PART.well("connection")
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.Event().wait()

    first, last = [finding async for finding in within(0.05, PART, examination())]
    assert (first.state, last.state) == (State.WELL, State.WRONG)
    assert "the check after `connection` did not end" in last.found


async def test_error_of_an_examination_is_raised():
    """The command turns it into its exit code."""

    async def examination():
        yield PART.well("connection")
        raise ValueError("not a URL")

    with pytest.raises(ValueError, match="not a URL"):
        _ = [finding async for finding in within(60, PART, examination())]
