"""Tests of the confirmation prompt of `heimdall dead drop`."""

import asyncio
import io
import os
from collections.abc import Iterator
from typing import IO

import pytest

from heimdall_apps.cli.commands.dead.options import confirmed


@pytest.fixture
def typed(monkeypatch: pytest.MonkeyPatch) -> Iterator[IO[str]]:
    """Replace standard input by a pipe."""
    reader, writer = os.pipe()
    with os.fdopen(reader) as stdin, os.fdopen(writer, "w") as keys:
        monkeypatch.setattr("sys.stdin", stdin)
        yield keys


@pytest.mark.parametrize(
    ("line", "meant"), [("y\n", True), ("Yes\n", True), ("n\n", False), ("\n", False), ("yesterday\n", False)]
)
async def test_only_y_or_yes_confirms(typed: IO[str], line: str, *, meant: bool) -> None:
    """The prompt accepts "y" or "yes", and does not block the event loop while it waits."""
    asking = asyncio.create_task(confirmed("Delete?", err=False))
    await asyncio.sleep(0.01)
    assert not asking.done()
    typed.write(line)
    typed.flush()
    assert await asking is meant


async def test_prompt_can_be_cancelled(typed: IO[str]) -> None:
    """A cancelled prompt, as after Ctrl-C, ends at once and does not consume the next line of input."""
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(confirmed("Delete?", err=False), 0.01)
    typed.write("y\n")
    typed.flush()
    assert await confirmed("Again?", err=False)


@pytest.mark.parametrize("stdin", [None, io.StringIO("")])
async def test_missing_input_counts_as_no(monkeypatch: pytest.MonkeyPatch, stdin: io.StringIO | None) -> None:
    """Without input, the answer is no."""
    monkeypatch.setattr("sys.stdin", stdin)
    assert not await confirmed("Delete?", err=False)
